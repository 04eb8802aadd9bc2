//! The catalog of models, data sets and applications, and the page of one listing.

use crate::{
    components::{self, card, collapsible, definition_list, heading, paragraph, stack, table},
    form::percent_encode,
    html::{Html, html},
    layout::{Page, Section},
    problem::Result,
    request_context::RequestContext,
    response,
    roles::Role,
    signing,
    site::ask,
    units,
    widgets::{self, ButtonStyle},
};
use actix_web::HttpResponse;
use matrixai_proto::v1::{self, market_client::MarketClient};
use matrixai_views::{CatalogListing, fee_percent, mai};

const LEAD: &str = "Authors sell models, data sets and applications here, either for download or \
                    by use on machines that they choose.";
/// The number of characters of a description that the list shows.
const SUMMARY_CHARS: usize = 120;
const PUBLISH: &str = "matrixai catalog publish data PATH --name NAME --licence MIT --price 1";

pub(crate) async fn page(context: &RequestContext) -> Result<Page> {
    let after = hex::decode(context.query.text("after")).unwrap_or_default();
    let request = v1::ListCatalogRequest { owner: Vec::new(), after };
    let found = ask!(context.site, MarketClient.list_catalog, request)?;
    let next = found.entries.last().filter(|_| found.more).map(|last| hex::encode(&last.id));
    let next = next.map(|id| html("<p><a href=\"/catalog?after={}\">Next</a></p>", &[&id]));
    let columns = ["Name", "Seller", "Kind", "Price", "Licence"].map(|title| (title, false));
    let rows = found.entries.into_iter().map(|entry| row(&entry.into())).collect();
    let content = stack([
        heading("Catalog", &LEAD),
        card("listings", "On sale", &table("Listings", &columns, &rows, "Nothing is on sale yet.")),
        next.unwrap_or_default(),
        card("publish", "Publish a listing", &widgets::command(PUBLISH)),
    ]);
    Ok(Page::new(Section::Network, "Catalog", content))
}

pub(crate) async fn detail_page(context: &RequestContext) -> Result<Page> {
    let listing = hex::decode(context.path_param("id")).unwrap_or_default();
    let request = v1::GetCatalogEntryRequest { listing, account: context.own_id() };
    let listing =
        CatalogListing::from(ask!(context.site, MarketClient.get_catalog_entry, request)?);
    let CatalogListing { entry, terms } = &listing;
    let untrusted = |text: &str| html("<span class=\"untrusted\">{}</span>", &[&text]);
    let details = definition_list(&[
        ("Seller", &components::account_link(&entry.owner)),
        ("Kind", &format!("{}, sold {}", terms.kind, listing.sale_text())),
        ("Price", &listing.price_text()),
        ("Licence", &untrusted(&terms.licence)),
        ("Size", &units::bytes(terms.bytes)),
        ("Content hash", &html("<code>{}</code>", &[&hex::encode(&terms.manifest)])),
    ]);
    let readers = links(context, &terms.applications).await?;
    let usage = match entry.withdrawn_ms {
        0 if terms.by_use => by_use(&listing),
        0 => purchase(context, &listing).await?,
        _ => paragraph(&"The seller has withdrawn this listing."),
    };
    let content = stack([
        heading(&terms.name, &untrusted(&terms.description)),
        card("terms", "Terms", &stack([details, notes(terms, &readers)])),
        card("usage", "Use this listing", &usage),
    ]);
    Ok(Page::new(Section::Network, terms.name.clone(), content))
}

/// Handles `POST /catalog/ID/buy`. The ledger charges an account only once for a listing, so the
/// request may be repeated.
pub(crate) async fn buy(context: &RequestContext) -> Result<HttpResponse> {
    let listing = hex::decode(context.path_param("id")).unwrap_or_default();
    let page = format!("/catalog/{}", hex::encode(&listing));
    signing::local_agent(context)?.buy_listing(listing).await?;
    Ok(response::redirect(&context.request, &page))
}

/// Renders the ways to use a listing that is sold by use.
fn by_use(listing: &CatalogListing) -> Html {
    let form = (listing.terms.kind == "model").then(|| {
        html(
            "<p><a class=\"button\" href=\"/jobs/new?kind=inference&amp;model={}\">Answer a batch \
             of prompts</a></p>",
            &[&percent_encode(&listing.reference())],
        )
    });
    stack([
        paragraph(&"You do not buy this listing in advance. Each job pays for its own use."),
        form.unwrap_or_default(),
        widgets::command(&listing.usage()),
    ])
}

/// Renders the ways to buy and download a listing.
///
/// The browser's wallet cannot buy, because the command that it would sign has no price, so it
/// could neither show the cost nor apply its daily limit.
async fn purchase(context: &RequestContext, listing: &CatalogListing) -> Result<Html> {
    let download = widgets::command(&listing.usage());
    if listing.entry.readable {
        return Ok(stack([paragraph(&"You own this listing. Download it with:"), download]));
    }
    let (price, fee) = (mai(&listing.terms.price), fee_percent(context.fee_bp().await?));
    let terms = paragraph(&format!(
        "The listing costs {price} MAI plus the network's fee of {fee}. There are no refunds."
    ));
    let buy = match (&context.site.agent, &context.account) {
        (None, _) => stack([
            terms,
            widgets::command(&format!("matrixai catalog buy {}", listing.reference())),
        ]),
        (Some(_), None) => widgets::sign_up_prompt(context, "buy this listing"),
        (Some(_), Some(_)) if !context.permits(Role::Submit) => {
            stack([terms, Role::Submit.needed_to("buy a listing")])
        }
        (Some(_), Some(_)) => {
            let action = format!("/catalog/{}/buy", hex::encode(&listing.entry.id));
            let button = format!("Pay {price} MAI plus the fee");
            let form =
                widgets::form(&action, &[], &Html::default(), (ButtonStyle::Primary, &button));
            collapsible("buy", "Buy this listing", &stack([terms, form]))
        }
    };
    Ok(stack([buy, paragraph(&"This command buys the listing and downloads it:"), download]))
}

/// Renders the names of listings as links, separated by commas.
pub(super) async fn links(context: &RequestContext, ids: &[Vec<u8>]) -> Result<Html> {
    let mut links = Html::default();
    for id in ids {
        let request = v1::GetCatalogEntryRequest { listing: id.clone(), account: Vec::new() };
        let terms = ask!(context.site, MarketClient.get_catalog_entry, request)?.terms;
        let (comma, name) = ((!links.is_empty()).then_some(", "), terms.unwrap_or_default().name);
        links.push(html("{}<a href=\"/catalog/{}\">{}</a>", &[&comma, &hex::encode(id), &name]));
    }
    Ok(links)
}

/// Renders the hosts, the applications and the training job of a listing that has them.
fn notes(terms: &v1::PublishListing, readers: &Html) -> Html {
    let hosts = "<p>It runs only on machines that match <code>{}</code>.</p>";
    let trained = "<p>The seller names a <a href=\"/jobs/{}\">verified training job</a>. \
                   <code>matrixai catalog show</code> checks its verdict against the model.</p>";
    let hosts = terms.by_use.then(|| html(hosts, &[&terms.hosts]));
    let readers = (!readers.is_empty())
        .then(|| html("<p>Only these applications can read it: {}.</p>", &[readers]));
    let trained =
        (!terms.training.is_empty()).then(|| html(trained, &[&hex::encode(&terms.training)]));
    let adapters = terms
        .allows_training
        .then(|| html("<p>Buyers may train and run their own adapters on it.</p>", &[]));
    hosts.into_iter().chain(adapters).chain(readers).chain(trained).collect()
}

fn row(listing: &CatalogListing) -> Html {
    let CatalogListing { entry, terms } = listing;
    let mut summary: String = terms.description.chars().take(SUMMARY_CHARS).collect();
    summary.extend((summary.len() < terms.description.len()).then_some('…'));
    html(
        "<tr><th scope=\"row\"><a href=\"/catalog/{}\">{}</a><div class=\"quiet small \
         untrusted\">{}</div></th><td>{}</td><td>{}</td><td>{}</td><td class=\"untrusted\">{}</td></tr>",
        &[
            &hex::encode(&entry.id),
            &terms.name,
            &summary,
            &components::account_link(&entry.owner),
            &terms.kind,
            &listing.price_text(),
            &terms.licence,
        ],
    )
}
