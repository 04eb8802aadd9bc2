//! The key of an account: making it, saving it, and getting it back. Forms with `data-wallet` are the browser's own: their fields have
//! no names, so no password is sent anywhere, whether or not a script runs.

use crate::{
    acting::PASSWORD_CHARS_MIN,
    deeds::OPEN_ACCOUNT,
    frame::{Page, Section},
    html::{Html, html},
    parts::{card, fold, halves, heading, note, paragraph, stack},
    visit::Visit,
    widgets::{self, Weight},
};
use matrixai_proto::v1;

/// The page of a visitor without an account.
pub(super) fn opening(visit: &Visit) -> Page {
    let next = visit.query.next("/account");
    let open = widgets::form(
        &format!("/do/{OPEN_ACCOUNT}"),
        &[("next", &next)],
        &Html::default(),
        (Weight::First, "Open my account"),
    );
    let (new, old) = match &visit.site.keeper {
        Some(keeper) => {
            let file = keeper.key_file().display().to_string();
            let place = html(
                "<p>Its key {} the file <code>{}</code>. Whoever has that file has the account.</p>",
                &[&if visit.key.is_some() { "is" } else { "will be" }, &file],
            );
            (
                stack([place, open]),
                if visit.key.is_some() {
                    note(&"To use another key, start the program with --key.")
                } else {
                    restoring()
                },
            )
        }
        None if visit.key.is_some() => {
            let why = "This browser has a key, but no account belongs to it: it was not opened yet, or another key has replaced this one.";
            (stack([paragraph(&why), open, forgetting()]), in_browser(&next))
        }
        None => (making(&next), in_browser(&next)),
    };
    let lead = format!(
        "An account is a key that only you have: no name, no address. It holds your balance{}.",
        if visit.genesis.test_network { ", which begins with test money" } else { "" }
    );
    let content = stack([
        heading("Open an account", &lead),
        halves(&card("new", "I am new here", &new), &card("old", "I have an account", &old)),
    ]);
    Page::new(Section::Account, "Open an account", content).still()
}

/// What the owner of an account can do for its key.
pub(super) fn care(visit: &Visit, account: &v1::Account) -> Html {
    let recovery = match account.recovery_key.is_empty() {
        true => "The account has no recovery key: without the key or a backup of it, it is lost.",
        false => "If the key is lost or stolen, your recovery file gives the account a new one.",
    };
    let Some(keeper) = &visit.site.keeper else {
        let limit = wallet_form(
            "limit",
            "",
            &html(
                "<label>MAI in 24 hours<input data-field=\"limit\" inputmode=\"decimal\" size=\"8\" required></label>",
                &[],
            ),
            (Weight::Second, "Set"),
        );
        return stack([
            paragraph(
                &"Your key is in this browser, where no script can read it out. The file that you saved when you made it is its backup.",
            ),
            note(&recovery),
            note(&html(
                "The coordinator that serves these pages could make them sign anything. For larger sums, use the pages of your own program: <code>matrixai open --key FILE</code>.",
                &[],
            )),
            fold("limit", "What this browser may spend", &limit),
            fold("forget", "Leave this browser", &forgetting()),
        ]);
    };
    let fields = html(
        "<label>Password<input name=\"password\" type=\"password\" autocomplete=\"new-password\" minlength=\"{}\" required></label>\
         <label>Once more<input name=\"again\" type=\"password\" autocomplete=\"new-password\" required></label>",
        &[&PASSWORD_CHARS_MIN],
    );
    stack([
        html("<p>Your key is the file <code>{}</code>.</p>", &[&keeper.key_file().display().to_string()]),
        note(&recovery),
        fold(
            "backup",
            "Save a backup",
            &stack([
                note(
                    &"The backup opens with its password, here and on a coordinator's pages. Keep it somewhere else than on this computer.",
                ),
                widgets::form("/key/backup", &[], &fields, (Weight::First, "Save")),
            ]),
        ),
    ])
}

fn wallet_form(deed: &str, next: &str, fields: &Html, (weight, button): (Weight, &str)) -> Html {
    html(
        "<form class=\"deed\" data-wallet=\"{}\" data-next=\"{}\">{}<button class=\"{}\">{}</button></form>",
        &[&deed, &next, fields, &weight.class(), &button],
    )
}

fn making(next: &str) -> Html {
    let fields = html(
        "<label>Password for your key<input data-field=\"password\" type=\"password\" autocomplete=\"new-password\" minlength=\"{}\" required></label>\
         <label>Once more<input data-field=\"again\" type=\"password\" autocomplete=\"new-password\" required></label>",
        &[&PASSWORD_CHARS_MIN],
    );
    stack([
        paragraph(&"Your browser makes the key and keeps it. Browsers forget, so you save it as a file first."),
        wallet_form("make", next, &fields, (Weight::First, "Make my key")),
        html("<noscript><p>This takes JavaScript. <code>matrixai open</code> works without.</p></noscript>", &[]),
    ])
}

fn in_browser(next: &str) -> Html {
    let file = |label: &str| {
        html(
            "<label>{}<input data-field=\"file\" type=\"file\" required></label>\
             <label>Its password<input data-field=\"password\" type=\"password\" autocomplete=\"current-password\"></label>",
            &[&label],
        )
    };
    let account = html(
        "<label>The account's id, which the file's name has<input data-field=\"account\" class=\"id\" size=\"42\" required></label>",
        &[],
    );
    let recovery = stack([
        note(&"This gives the account a new key. The one before is dead from then on."),
        wallet_form(
            "recover",
            next,
            &stack([file("Your recovery file"), account]),
            (Weight::Second, "Recover my account"),
        ),
    ]);
    stack([
        wallet_form("restore", next, &file("Your key's file"), (Weight::Second, "Use this key")),
        fold("recovery", "My key is lost or stolen", &recovery),
    ])
}

fn restoring() -> Html {
    let fields = html(
        "<label>Your key's file<input type=\"file\" data-into=\"backup\" required></label><input type=\"hidden\" name=\"backup\">\
         <label>Its password<input name=\"password\" type=\"password\" autocomplete=\"current-password\"></label>",
        &[],
    );
    widgets::form("/key/restore", &[], &fields, (Weight::Second, "Use this key"))
}

fn forgetting() -> Html {
    stack([
        note(&"Afterwards only your key's file leads back to the account."),
        wallet_form("forget", "/", &Html::default(), (Weight::Grave, "Remove the key from this browser")),
    ])
}
