//! Creating, backing up and restoring an account's key. Forms marked `data-wallet` are handled in
//! the browser. Their fields have no names, so a password is never submitted, even when scripts are
//! disabled.

use crate::{
    actions::OPEN_ACCOUNT,
    components::{card, collapsible, heading, note, paragraph, prose, stack, two_columns},
    html::{Html, html},
    layout::{Page, Section},
    request_context::RequestContext,
    signing::PASSWORD_CHARS_MIN,
    widgets::{self, ButtonStyle},
};
use matrixai_proto::v1;

/// Renders the page for a visitor without an account.
pub(super) fn sign_up_page(context: &RequestContext) -> Page {
    let next = context.query.next("/account");
    let new = match &context.site.agent {
        Some(agent) => {
            let file = agent.key_file().display().to_string();
            let location = html(
                "<p>The account's key {} stored in <code>{}</code>. Anyone who has that file \
                 controls the account.</p>",
                &[&if context.key.is_some() { "is" } else { "will be" }, &file],
            );
            stack([location, open_form(&next)])
        }
        None if context.key.is_some() => {
            let reason = "This browser has a key, but no account uses it. Either the account has \
                          not been opened yet, or another key has replaced this one.";
            stack([paragraph(&reason), open_form(&next), sign_out_form()])
        }
        None => create_form(&next),
    };
    let lead = format!(
        "An account is identified by a key that only you hold, and needs no name or email \
         address. It holds your balance{}.",
        if context.genesis.test_network { ", which starts with test money" } else { "" }
    );
    let content = stack([
        heading("Open an account", &lead),
        sign_on_card(context, &next),
        two_columns(
            &card("new", "Create an account", &new),
            &card("old", "Use an existing account", &restore_forms(context, &next)),
        ),
    ]);
    Page::new(Section::Account, "Open an account", content).without_refresh()
}

/// Renders the button that opens an account for the visitor's key.
pub(super) fn open_form(next: &str) -> Html {
    let button = (ButtonStyle::Primary, "Open my account");
    widgets::form(&format!("/do/{OPEN_ACCOUNT}"), &[("next", next)], &Html::default(), button)
}

/// Renders the forms that import the key file of an account or of a member.
pub(super) fn restore_forms(context: &RequestContext, next: &str) -> Html {
    match (&context.site.agent, &context.key) {
        (Some(_), Some(_)) => note(&"To use another key, start the program with --key."),
        (Some(_), None) => local_restore_form(),
        (None, _) => browser_restore_forms(next),
    }
}

/// Renders the options with which an account's owner manages its signing key.
pub(super) fn key_management(context: &RequestContext, account: &v1::Account) -> Html {
    let is_member = account.member.is_some();
    let recovery = match account.recovery_key.is_empty() {
        _ if is_member => {
            "If your key is lost or stolen, ask an administrator of your team to revoke it."
        }
        true => {
            "This account has no recovery key. If you lose the key and its backups, you lose the \
             account."
        }
        false => "If your key is lost or stolen, you can replace it with your recovery file.",
    };
    let Some(agent) = &context.site.agent else {
        let limit = wallet_form(
            "limit",
            "",
            &html(
                "<label>MAI per 24 hours<input data-field=\"limit\" inputmode=\"decimal\" \
                 size=\"8\" required></label>",
                &[],
            ),
            (ButtonStyle::Secondary, "Set"),
        );
        return stack([
            html(
                "<p>Your key is stored in this browser, and scripts cannot export it.{}</p>",
                &[&(!is_member)
                    .then_some(" The file that you saved when you created the key is its backup.")],
            ),
            note(&recovery),
            note(&html(
                "The coordinator that serves these pages could make them sign anything. For \
                 larger amounts, serve the pages from your own computer with <code>matrixai open \
                 --key FILE</code>.",
                &[],
            )),
            collapsible("limit", "Spending limit of this browser", &limit),
            collapsible("forget", "Sign out of this browser", &sign_out_form()),
        ]);
    };
    let fields = html(
        "<label>Password<input name=\"password\" type=\"password\" autocomplete=\"new-password\" \
         minlength=\"{}\" required></label><label>Confirm password<input name=\"again\" \
         type=\"password\" autocomplete=\"new-password\" required></label>",
        &[&PASSWORD_CHARS_MIN],
    );
    stack([
        html(
            "<p>Your key is stored in <code>{}</code>.</p>",
            &[&agent.key_file().display().to_string()],
        ),
        note(&recovery),
        collapsible(
            "backup",
            "Save a backup",
            &stack([
                note(
                    &"The backup is encrypted with this password, and can be restored here or on \
                      a coordinator's pages. Store it somewhere other than this computer.",
                ),
                widgets::form("/key/backup", &[], &fields, (ButtonStyle::Primary, "Save")),
            ]),
        ),
    ])
}

/// Renders a form that the wallet's handler `action` in `keys.js` submits.
pub(super) fn wallet_form(
    action: &str,
    next: &str,
    fields: &Html,
    (weight, button): (ButtonStyle, &str),
) -> Html {
    html(
        "<form class=\"deed\" data-wallet=\"{}\" data-next=\"{}\">{}<button \
         class=\"{}\">{}</button></form>",
        &[&action, &next, fields, &weight.class(), &button],
    )
}

pub(super) fn create_form(next: &str) -> Html {
    let fields = html(
        "<label>Password for your key<input data-field=\"password\" type=\"password\" \
         autocomplete=\"new-password\" minlength=\"{}\" required></label><label>Confirm \
         password<input data-field=\"again\" type=\"password\" autocomplete=\"new-password\" \
         required></label>",
        &[&PASSWORD_CHARS_MIN],
    );
    stack([
        paragraph(
            &"Your browser generates and stores the key. Browser storage can be cleared, so you \
              will save the key to a file first.",
        ),
        wallet_form("make", next, &fields, (ButtonStyle::Primary, "Create my key")),
        html(
            "<noscript><p>Creating a key here requires JavaScript. <code>matrixai open</code> \
             works without it.</p></noscript>",
            &[],
        ),
    ])
}

fn browser_restore_forms(next: &str) -> Html {
    let file = |label: &str| {
        html(
            "<label>{}<input data-field=\"file\" type=\"file\" required></label><label>File \
             password<input data-field=\"password\" type=\"password\" \
             autocomplete=\"current-password\"></label>",
            &[&label],
        )
    };
    let account = html(
        "<label>Account id (part of the file's name)<input data-field=\"account\" class=\"id\" \
         size=\"42\" required></label>",
        &[],
    );
    let recovery = stack([
        note(&"Recovery gives the account a new key. The previous key stops working."),
        wallet_form(
            "recover",
            next,
            &stack([file("Your recovery file"), account]),
            (ButtonStyle::Secondary, "Recover my account"),
        ),
    ]);
    stack([
        wallet_form(
            "restore",
            next,
            &file("Your key file"),
            (ButtonStyle::Secondary, "Use this key"),
        ),
        collapsible("recovery", "My key is lost or stolen", &recovery),
    ])
}

fn local_restore_form() -> Html {
    let fields = html(
        "<label>Your key file<input type=\"file\" data-into=\"backup\" required></label><input \
         type=\"hidden\" name=\"backup\"><label>File password<input name=\"password\" \
         type=\"password\" autocomplete=\"current-password\"></label>",
        &[],
    );
    widgets::form("/key/restore", &[], &fields, (ButtonStyle::Secondary, "Use this key"))
}

pub(super) fn sign_out_form() -> Html {
    stack([
        note(
            &"Afterwards you will need your key file, or a new sign-on, to access the account again.",
        ),
        wallet_form(
            "forget",
            "/",
            &Html::default(),
            (ButtonStyle::Danger, "Remove the key from this browser"),
        ),
    ])
}

/// Renders one of the account's pages for a visitor who has no account.
pub(super) fn signed_out_page(context: &RequestContext, title: &str, purpose: &str) -> Page {
    let content = stack([heading(title, &""), widgets::sign_up_prompt(context, purpose)]);
    Page::new(Section::Account, title, content)
}

/// Renders the card for single sign-on, or nothing if the network has no portal.
pub(super) fn sign_on_card(context: &RequestContext, next: &str) -> Html {
    let content = match context.portal() {
        _ if context.status.portal.is_empty() => return Html::default(),
        Some(portal) => stack([
            paragraph(&html(
                "Sign in through your organisation at <span class=\"id\">{}</span>. This browser \
                 then holds a short-lived key of your team.",
                &[&portal],
            )),
            sign_on_form(next),
            html("<noscript><p>Single sign-on requires JavaScript.</p></noscript>", &[]),
        ]),
        None => stack([
            paragraph(&prose("Run this command, and then start `matrixai open` again.")),
            widgets::command("matrixai login --sso"),
        ]),
    };
    card("sign-on", "Single sign-on", &content)
}

/// Renders the button with which the wallet starts a single sign-on.
pub(super) fn sign_on_form(next: &str) -> Html {
    let button = (ButtonStyle::Primary, "Sign in with single sign-on");
    wallet_form("signOn", next, &Html::default(), button)
}
