//! The volumes of the visitor's account, and the data that the coordinators store for it.

use super::keys;
use crate::{
    components::{self, card, heading, note, paragraph, prose, stack, stat_cards, table},
    html::{Html, html},
    layout::{Page, Section},
    problem::Result,
    request_context::RequestContext,
    site::ask,
    units,
};
use matrixai_proto::v1::{self, storage_client::StorageClient};
use matrixai_protocol::money;
use tonic::Code;

const TITLE: &str = "Storage";
/// The maximum number of volumes, and of stored items, that are listed.
const ROWS: usize = 200;

/// Renders `/account/storage`.
pub(crate) async fn page(context: &RequestContext) -> Result<Page> {
    let Some(account) = &context.account else {
        return Ok(keys::signed_out_page(context, TITLE, "see your storage"));
    };
    let request = v1::ListVolumesRequest { account: account.id.clone() };
    let volumes = ask!(context.site, StorageClient.list_volumes, request)?.volumes;
    let claim = context.claim(&account.id);
    let request = v1::GetStorageRequest { claim, account: account.id.clone(), totals_only: false };
    let (summary, items) = match ask!(context.site, StorageClient.get_storage, request) {
        Err(status) if matches!(status.code(), Code::PermissionDenied | Code::Unauthenticated) => {
            let text = "This list is private. It appears once your browser has signed a request \
                        to read it.";
            (Html::default(), paragraph(&text))
        }
        stored => stored.map(|stored| (summary(&stored), item_list(&stored)))?,
    };
    let content = stack([
        heading(
            TITLE,
            &prose(
                "The coordinators store the account's volumes, and the inputs and results of its \
                 jobs. `matrixai volume delete` and `matrixai job delete` free their space.",
            ),
        ),
        // The page's script asks the wallet to sign a read claim for the id in `data-reads`.
        html("<div id=\"actions\" data-reads=\"{}\"></div>", &[&hex::encode(&account.id)]),
        summary,
        card("volumes", "Volumes", &volume_list(&volumes)),
        card("stored", "Stored data, largest first", &items),
    ]);
    Ok(Page::new(Section::Account, TITLE, content))
}

fn summary(stored: &v1::GetStorageReply) -> Html {
    let quota = match stored.quota_bytes {
        0 => "with no quota".to_owned(),
        quota => format!("of a quota of {}", units::bytes(quota)),
    };
    let price = |minor: &str| match money::units(minor) {
        0 => "free".to_owned(),
        _ => units::mai(minor),
    };
    let next_price = (stored.next_price_ms > 0).then(|| {
        let since = components::timestamp(stored.next_price_ms);
        html("; {} from {}", &[&price(&stored.next_price), &since])
    });
    let overdue = (money::units(&stored.overdue) > 0).then(|| {
        html(
            "<p class=\"notice\">The account owes {} for storage. Add funds, or delete data.</p>",
            &[&units::mai(&stored.overdue)],
        )
    });
    stack([
        overdue.unwrap_or_default(),
        stat_cards(&[
            ("Stored", &units::bytes(stored.bytes), &quota),
            ("Price", &price(&stored.price), &html("per GiB and day{}", &[&next_price])),
        ]),
    ])
}

fn volume_list(volumes: &[v1::Volume]) -> Html {
    let row = |volume: &v1::Volume| {
        let users = volume.writers.iter().chain(&volume.readers);
        let users: Html = users.map(|job| html("{} ", &[&components::job_link(job)])).collect();
        html(
            "<tr><th scope=\"row\">{}</th><td class=\"num\">{}</td><td \
             class=\"num\">{}</td><td>{}</td><td>{}</td><td>{}</td></tr>",
            &[
                &volume.name,
                &units::bytes(volume.bytes),
                &volume.version,
                &if volume.key.is_some() { "yes" } else { "no" },
                &components::timestamp(volume.updated_ms),
                &if users.is_empty() { html("no job", &[]) } else { users },
            ],
        )
    };
    let columns = [
        ("Volume", false),
        ("Size", true),
        ("Version", true),
        ("Encrypted", false),
        ("Updated", false),
        ("Used by", false),
    ];
    let rows = volumes.iter().take(ROWS).map(row).collect();
    stack([
        table("Volumes", &columns, &rows, "This account has no volumes."),
        omitted(volumes.len() as u64, "matrixai volume list"),
    ])
}

fn item_list(stored: &v1::GetStorageReply) -> Html {
    let row = |item: &v1::StoredItem| {
        let name = if item.name.trim().is_empty() { "unnamed" } else { &item.name };
        let link = |section: &str| {
            html("<a href=\"/{}/{}\">{}</a>", &[&section, &hex::encode(&item.id), &name])
        };
        let name = match item.kind.as_str() {
            "job" => link("jobs"),
            "listing" => link("catalog"),
            "other" => html("other uploads", &[]),
            _ => html("{}", &[&name]),
        };
        let kept = (!item.kept_because.is_empty())
            .then(|| html("<div class=\"small\">{}</div>", &[&prose(&item.kept_because)]));
        html(
            "<tr><th scope=\"row\">{}</th><td>{}</td><td class=\"num\">{}</td><td \
             class=\"num\">{}</td><td>{}{}</td></tr>",
            &[
                &name,
                &item.kind,
                &units::bytes(item.input_bytes),
                &units::bytes(item.output_bytes),
                &components::timestamp(item.expires_ms),
                &kept,
            ],
        )
    };
    let columns =
        [("Name", false), ("Kind", false), ("Inputs", true), ("Outputs", true), ("Expires", false)];
    let rows = stored.items.iter().take(ROWS).map(row).collect();
    stack([
        table("Stored data", &columns, &rows, "Nothing is stored for this account."),
        omitted(stored.item_count, "matrixai storage list"),
    ])
}

/// Says how many of `count` rows are not shown, and which command lists them.
fn omitted(count: u64, command: &str) -> Html {
    match count.saturating_sub(ROWS as u64) {
        0 => Html::default(),
        more => note(&prose(&format!("{more} more are not shown. `{command}` lists them."))),
    }
}
