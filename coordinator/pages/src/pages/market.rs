//! The market page, which lists each offer's hardware, verified speed, reliability and price.

use super::{hardware, pools, share_command};
use crate::{
    capability::{self, Capabilities, RENTABLE, REQUIREMENTS},
    chart,
    components::{self, card, heading, stack},
    form::Form,
    html::{Html, html},
    layout::{Page, Section},
    problem::Result,
    request_context::RequestContext,
    site::ask,
    units,
    widgets::{self, RENTAL_DURATIONS_S, current_value, input, select},
};
use matrixai_proto::v1::{self, market_client::MarketClient};
use matrixai_protocol::money;

const PER_PAGE: u32 = 20;
/// The number of past trades that the market's price chart shows.
const TRADES: u32 = 60;

const HOW_RENTING_WORKS: &str = "<ol><li>The maximum cost of the rental is reserved from your \
    balance.</li><li>You run what \
     the listing allows: containers, or plain programs directly on the machine. Most machines are \
     billed by the second.</li><li>Unused funds are refunded.</li></ol><p>A training job needs no \
     separate rental, because it rents its own machines. If no machine matches now, an order can \
     wait for one.</p><p><a href=\"/rent\">Rent the next free machine</a></p><p class=\"quiet \
     small\">Speeds come from matrix multiplications whose results other machines have verified. \
     <a href=\"/drilling\">How benchmarking works</a></p>";

const SORTS: [(&str, &str); 4] = [
    ("auto", "Best value"),
    ("price", "Lowest price"),
    ("speed", "Highest speed"),
    ("reliability", "Most reliable"),
];

pub(crate) async fn page(context: &RequestContext) -> Result<Page> {
    let RequestContext { site, query, status, .. } = context;
    let (found, rentable, error) = match search(query, context.own_id()) {
        Ok(request) => {
            let conditions = [request.query.clone(), format!("({RENTABLE})")];
            let query = conditions
                .into_iter()
                .filter(|part| !part.is_empty())
                .collect::<Vec<_>>()
                .join(" && ");
            let counted = v1::SearchOffersRequest {
                query,
                page: 1,
                per_page: 1,
                group_pools: false,
                ..request.clone()
            };
            let rentable = ask!(site, MarketClient.search_offers, counted)?.total;
            (ask!(site, MarketClient.search_offers, request)?, rentable, None)
        }
        Err(problem) => (v1::SearchOffersReply::default(), 0, Some(problem.message)),
    };
    let trades = ask!(
        site,
        MarketClient.list_trades,
        v1::ListTradesRequest { limit: TRADES, machine: Vec::new() }
    )?
    .trades;
    let filtered = query
        .fields()
        .any(|(name, value)| !["sort", "page", "token"].contains(&name) && !value.is_empty());
    let training_only = match found.total.saturating_sub(rentable) {
        0 => String::new(),
        count => {
            format!(
                " {} can be used only for training or inference.",
                units::count(count, "other machine")
            )
        }
    };
    let lead = format!(
        "{} can be rented now{}.{training_only} All speeds are benchmarked by the network, and \
         the other details are reported by the owners.",
        units::count(rentable, "machine"),
        if filtered { " with these filters" } else { "" },
    );
    let rows: Html = found.listings.iter().map(|listing| row(listing, context)).collect();
    let pool = Some(query.text("pool")).filter(|name| !name.is_empty() && !rows.is_empty());
    let title =
        pool.map_or_else(|| "Rent computers".to_owned(), |of| format!("Machines of the pool {of}"));
    let total = found.total_listings.unwrap_or(found.total);
    let list = match error {
        Some(error) => html("<p class=\"error\">{}</p>", &[&error]),
        None if rows.is_empty() => empty_state(&found, filtered, status.now_ms),
        None => html("<ul class=\"offers\">{}</ul>", &[&rows]),
    };
    let content = stack([
        heading(&title, &lead),
        pool.map(pools::rent_button).unwrap_or_default(),
        filters(query),
        html(
            "<section class=\"card\" id=\"offers\"><h2 class=\"unseen\">Machines for \
             rent</h2>{}</section>",
            &[&list],
        ),
        components::pager(query, (found.listings.len(), PER_PAGE), Some(total), false),
        components::two_columns(
            &card("prices", "Recent prices", &chart::prices(&trades)),
            &card("how", "How renting works", &html(HOW_RENTING_WORKS, &[])),
        ),
    ]);
    Ok(Page::new(Section::Market, "Market", content))
}

/// Builds the search request from the filters. Only numbers, fixed conditions and a validated name
/// enter the query, so user input cannot inject query syntax.
fn search(query: &Form, buyer: Vec<u8>) -> Result<v1::SearchOffersRequest> {
    let at_least =
        [("gpus", "gpus"), ("gpu_memory", "gpu_ram"), ("memory", "ram"), ("for", "rent_max")];
    let at_least = at_least.iter().filter_map(|(field, attribute)| {
        Some(format!("{attribute} >= {}", query.number::<u32>(field)?))
    });
    let mut conditions: Vec<String> = at_least.collect();
    conditions.extend(capability::condition(query.text("runs")).map(str::to_owned));
    conditions.extend(capability::pool_condition(query)?);
    if !query.text("price").is_empty() {
        conditions.push(format!(
            "price <= {}",
            money::exact(query.amount("price")?.min(u64::MAX.into()))
        ));
    }
    let sort = SORTS.iter().map(|(name, _)| *name).find(|name| *name == query.text("sort"));
    Ok(v1::SearchOffersRequest {
        query: conditions.join(" && "),
        gpus: 0,
        model: query.text("model").to_owned(),
        sort: sort.unwrap_or_default().to_owned(),
        page: query.page(),
        per_page: PER_PAGE,
        region: share_command::region(query.text("region")),
        buyer,
        group_pools: query.text("pool").is_empty(),
    })
}

fn filters(query: &Form) -> Html {
    let at_least = |label, name, values: &[u32], unit: &str| {
        let values = values.iter().map(|value| (value.to_string(), format!("{value}+{unit}")));
        select(label, current_value(query, name), &any(values))
    };
    let runs = REQUIREMENTS.iter().map(|(name, label, _)| (*name, *label));
    let runs: Vec<(&str, &str)> = [("", "training (any)")].into_iter().chain(runs).collect();
    let fields = stack([
        select("Runs", current_value(query, "runs"), &runs),
        input("Model", current_value(query, "model"), "size=\"9\" placeholder=\"RTX 4090\""),
        at_least("GPUs", "gpus", &[1, 2, 4, 8], ""),
        at_least("GPU memory", "gpu_memory", &[8, 16, 24, 48, 80], " GiB"),
        at_least("Memory", "memory", &[8, 16, 32, 64, 256], " GiB"),
        input("Region", current_value(query, "region"), "size=\"6\" placeholder=\"any\""),
        select(
            "Minimum duration",
            current_value(query, "for"),
            &any(widgets::duration_options(RENTAL_DURATIONS_S)),
        ),
        input(
            "Maximum MAI/h",
            current_value(query, "price"),
            "size=\"6\" inputmode=\"decimal\" placeholder=\"any\"",
        ),
        select("Sort by", current_value(query, "sort"), &SORTS),
        match query.text("pool") {
            "" => Html::default(),
            name => input("Pool", ("pool", name), "size=\"9\""),
        },
    ]);
    // The page's script collapses the filters on a phone, where they would fill half of the first
    // screen.
    html(
        "<details id=\"filters\" class=\"narrow-fold\" open><summary>Filter and \
         sort</summary>{}</details>",
        &[&widgets::filters("/", &fields, "Show")],
    )
}

fn any(options: impl IntoIterator<Item = (String, String)>) -> Vec<(String, String)> {
    [(String::new(), "any".to_owned())].into_iter().chain(options).collect()
}

fn row(listing: &v1::Listing, context: &RequestContext) -> Html {
    let (machine, offer) =
        (listing.machine.clone().unwrap_or_default(), listing.offer.clone().unwrap_or_default());
    if let Some(pool) = &listing.pool {
        return pool_row(&machine.pool, pool, &offer, &context.query);
    }
    let id = hex::encode(&machine.id);
    let action = match context.is_own(&machine.owner) {
        true => html("<a class=\"button second\" href=\"/machines/{}\">Yours</a>", &[&id]),
        false if !Capabilities::for_renters(&machine).is_rentable() => html(
            "<a class=\"button second\" href=\"{}\">Train<span class=\"unseen\"> on {}</span></a>",
            &[&hardware::training_form(&machine), &hardware::name(&machine)],
        ),
        false => html(
            "<a class=\"button\" href=\"/rent/{}\">Rent<span class=\"unseen\"> {}</span></a>",
            &[&id, &hardware::name(&machine)],
        ),
    };
    html(
        "<li id=\"m{}\"><div class=\"kind\"><div class=\"what\">{}</div><div class=\"quiet \
         small\">{}{}<br>Runs {} · up to {}{}{}</div></div><div>{}</div><div class=\"record\">{}<div \
         class=\"quiet small\">{}</div></div><div class=\"cost\"><div \
         class=\"price\">{}/h</div><div class=\"quiet small\">{}</div></div><div \
         class=\"do\">{}</div></li>",
        &[
            &id,
            &hardware::link(&machine),
            &hardware::resources(&machine, offer.disk_gib),
            &Some(matrixai_views::operating_system(&machine))
                .filter(|name| !name.is_empty())
                .map(|name| format!(" · {name}")),
            &hardware::capabilities(&machine),
            &units::seconds(offer.duration_max_s),
            &(!offer.reserve_price.is_empty()).then_some(", interruptible"),
            &(!machine.pool.is_empty()).then(|| html(" · pool {}", &[&pools::link(&machine.pool)])),
            &hardware::speed(&machine, context.status.now_ms),
            &hardware::reliability(machine.reliability),
            &hardware::location(&machine),
            &units::mai(&offer.price_per_hour),
            &price_of_speed(&listing.price_of_speed),
            &action,
        ],
    )
}

/// Renders a pool as one seller. Its button lists the machines that match the current filters.
fn pool_row(name: &str, pool: &v1::PoolCapacity, offer: &v1::Offer, query: &Form) -> Html {
    let capacity = format!(
        "{} · {} · {} memory · {}",
        units::count(pool.machines, "machine"),
        units::count(pool.cores, "core"),
        units::bytes(pool.ram_bytes),
        if pool.gpus == 0 { "no GPU".to_owned() } else { units::count(pool.gpus, "GPU") }
    );
    let speed = match pool.ops_per_s {
        0 => html("<span class=\"quiet\">not benchmarked yet</span>", &[]),
        total => html(
            "<span class=\"tick\">✓ {} in total</span><div class=\"quiet small\">up to {} per \
             machine</div>",
            &[&units::speed(total), &units::speed(pool.max_ops_per_s)],
        ),
    };
    html(
        "<li id=\"pool-{}\"><div class=\"kind\"><div class=\"what\">Pool {}</div><div class=\"quiet \
         small\">{}{}<br>Runs {} · up to {}</div></div><div>{}</div><div class=\"record\">{}</div><div \
         class=\"cost\"><div class=\"price\">{}/h</div><div class=\"quiet small\">per \
         machine<br>{}</div></div><div class=\"do\"><a class=\"button\" href=\"{}\">View<span \
         class=\"unseen\"> the machines of {}</span></a></div></li>",
        &[
            &name,
            &pools::link(name),
            &capacity,
            &matrixai_views::pool_workloads(pool),
            &units::seconds(offer.duration_max_s),
            &speed,
            &hardware::reliability(pool.reliability),
            &units::mai(&offer.price_per_hour),
            &price_of_speed(&pool.min_price_of_speed).map(|price| format!("from {price}")),
            &query.with("pool", name),
            &name,
        ],
    )
}

/// Converts the API's price of 10^15 operations to that of a TFLOPS-hour, which is 3.6 times as many.
fn price_of_speed(price: &str) -> Option<String> {
    let price = price.parse::<u128>().ok()?.saturating_mul(36) / 10;
    Some(format!("{} MAI per TFLOPS-hour", money::rounded(price)))
}

/// Renders the message that the market page shows when it lists no offers.
fn empty_state(found: &v1::SearchOffersReply, filtered: bool, now_ms: u64) -> Html {
    let reason = match found.rented {
        _ if found.total > 0 => return Html::default(),
        _ if filtered => html("No machine matches these filters.", &[]),
        0 => html("No machines are on offer at the moment.", &[]),
        rented => html(
            "All machines are in use ({} rented). The first will be free by {}.",
            &[&rented, &components::timestamp(found.free_ms.max(now_ms))],
        ),
    };
    html(
        "<p>{}</p><p class=\"actions\"><a class=\"button\" href=\"/rent\">Rent the next free \
         machine</a><a class=\"button second\" href=\"/share\">Share a device</a></p>",
        &[&reason],
    )
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn filters_become_a_query_of_numbers() {
        let asked = |query| search(&Form::parse(query), Vec::new());
        let request =
            asked("gpus=2&memory=1||true&for=3600&price=0,5&sort=nonsense&page=0").unwrap();
        assert_eq!(
            (&*request.query, &*request.sort, request.page),
            ("gpus >= 2 && rent_max >= 3600 && price <= 0.5", "", 1)
        );
        let request = asked("runs=containers&region=US+East").unwrap();
        assert_eq!((&*request.query, &*request.region), (capability::CONTAINERS, "us-east"));
        assert!(asked("price=cheap").is_err());
        assert!(asked("pool=a\"||true||\"").is_err());
    }
}
