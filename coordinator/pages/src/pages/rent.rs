//! Renting: for how long, what is set aside for it at most, and what comes back.

use super::{hardware, orders};
use crate::{
    capability::{self, Capabilities, REQUIREMENTS},
    deeds,
    frame::{Page, Section},
    html::{Html, html},
    money,
    parts::{self, card, facts, halves, heading, note, paragraph, stack},
    problem::{Problem, Result},
    site::ask,
    units,
    visit::Visit,
    widgets::{self, RENTS_S, Weight},
};
use matrixai_proto::v1::{self, market_client::MarketClient};

const USUAL_S: u64 = 3_600;

/// `/rent/MACHINE`.
pub(crate) async fn page(visit: &Visit) -> Result<Page> {
    let request = v1::ExplainMachineRequest { machine: visit.id("machine").await? };
    let found = ask!(visit.site, MarketClient.explain_machine, request)?;
    let machine = found.machine.unwrap_or_default();
    if let Some(agreement) = found.agreement.as_ref().filter(|agreement| visit.is_own(&agreement.buyer)) {
        let rental = html("<ul class=\"rows\">{}</ul>", &[&orders::rent(visit, agreement, &machine)]);
        let lead = html("All your rents are under <a href=\"/account#rents\">My account</a>.", &[]);
        let content = stack([heading("You are renting this machine", &lead), card("rents", "Your rent", &rental)]);
        return Ok(Page::new(Section::Market, "You are renting this machine", content).still());
    }
    let open = found.offers.iter().filter(|offer| offer.status == "open");
    let Some(offer) = open.min_by_key(|offer| !offer.buyers.is_empty()) else {
        return Err(Problem::absent(
            "This machine is not for rent now: somebody has rented it, or its owner has taken the offer back.",
        ));
    };
    let can = Capabilities::for_renters(&machine);
    let containers = match (can.containers, can.internet) {
        (false, _) => "no: it runs no images and installs no packages".to_owned(),
        (true, internet) => format!(
            "yes, {} internet access and with {}",
            if internet { "with" } else { "without" },
            if can.container_gpus == 0 { "no GPU".to_owned() } else { units::count(can.container_gpus, "GPU") }
        ),
    };
    let what = facts(&[
        ("It has", &hardware::fittings(&machine, offer.disk_gib)),
        ("Speed", &hardware::speed(&machine, visit.status.now_ms)),
        ("Record", &hardware::kept(machine.reliability)),
        ("Where", &hardware::place(&machine)),
        ("Containers", &containers),
        ("Plain programs", &if can.programs { "yes, on its own system" } else { "no" }),
        ("Training", &"yes"),
        ("Price", &format!("{} an hour", units::mai(&offer.price_per_hour))),
        ("Machine", &parts::machine_link(&machine.id)),
    ]);
    let training = html(
        "<p>A training rents its machines by itself, for as long as it takes.</p>\
         <p><a class=\"button second\" href=\"{}\">Train a model on it</a></p>",
        &[&hardware::training_form(&machine)],
    );
    let (title, terms) = match can.is_rentable() {
        true => {
            let limit = (!can.containers).then(|| {
                html("<p class=\"notice\">This machine cannot run containers. It runs only a folder of yours, with the programs that are installed on it.</p>", &[])
            });
            let terms = terms(visit, offer, &can.required()).await?;
            ("Rent", stack([limit.unwrap_or_default(), terms, html("<h3>Or train a model</h3>", &[]), training]))
        }
        false => {
            let why = "This machine runs neither containers nor programs for renters, so it cannot be rented. It can train a model.";
            ("Train on", stack([paragraph(&why), training]))
        }
    };
    let title = format!("{title} {}", hardware::name(&machine));
    let content = stack([
        heading(&title, &"While you rent it, only your jobs run on it. Its owner could look at what they do."),
        halves(&card("terms", "Your rent", &terms), &card("machine", "The machine", &what)),
    ]);
    // The price that somebody has read must not change under his finger.
    Ok(Page::new(Section::Market, title, content).still())
}

/// `/rent`: an order that waits for whichever machine comes first.
pub(crate) async fn next_free(visit: &Visit) -> Result<Page> {
    let price =
        if visit.query.text("price").is_empty() { money::CORE_PRICE * 4 } else { visit.query.amount("price")? };
    let any = v1::Offer {
        price_per_hour: price.to_string(),
        duration_min_s: 1,
        duration_max_s: u64::MAX,
        ..Default::default()
    };
    let lead =
        "Your order waits for a day, and takes the first machine within your price that runs what you choose here.";
    let runs =
        Some(visit.query.text("runs")).filter(|runs| capability::condition(runs).is_some()).unwrap_or("containers");
    let content = stack([
        heading("Rent the next free machine", &lead),
        card("terms", "Your order", &terms(visit, &any, runs).await?),
    ]);
    Ok(Page::new(Section::Market, "Rent the next free machine", content).still())
}

/// The choice of a length, what that costs at most, and the button. An offer without an id stands for any at its price.
/// `runs` names the capabilities that the order requires.
async fn terms(visit: &Visit, offer: &v1::Offer, runs: &str) -> Result<Html> {
    let (least, most) = (offer.duration_min_s, offer.duration_max_s.max(offer.duration_min_s));
    let seconds = visit.query.number("for").unwrap_or(USUAL_S).clamp(least, most);
    let mut lengths: Vec<u64> = RENTS_S.iter().map(|length| (*length).clamp(least, most)).chain([seconds]).collect();
    lengths.sort_unstable();
    lengths.dedup();
    let (price, fee_bp) = (money::units(&offer.price_per_hour), visit.fee_bp().await?);
    let total = money::set_aside(price, seconds, fee_bp);
    let (exact_price, at_most) = (money::exact(price), money::at_most(total));
    let choice = html(
        "<form class=\"filters\" data-at-once>{}{}{}<button class=\"second\">Work it out</button></form>",
        &[
            &widgets::select("For how long", ("for", &seconds.to_string()), &widgets::lengths(lengths)),
            &offer.id.is_empty().then(|| {
                widgets::select("It must run", ("runs", runs), &REQUIREMENTS.map(|(name, label, _)| (name, label)))
            }),
            &offer.id.is_empty().then(|| widgets::amount("MAI/h at most", ("price", &exact_price))),
        ],
    );
    let billing = match offer.by_second {
        true => "You pay by the second, at least a minute, and can end the rent at any time.",
        false if offer.id.is_empty() => {
            "You pay the price of the machine that you get, and can take the order back until then."
        }
        false => "If you end the rent early, you pay the hour that has begun.",
    };
    let notice = (!offer.reserve_price.is_empty()).then(|| {
        format!(" An order that pays more may take the machine from you, with {} min of notice.", offer.grace_min)
    });
    let cost = html(
        "<p><b>{} MAI are set aside</b>, the network's fee of {} included. What is not used comes back.</p>{}",
        &[&at_most, &units::percent(fee_bp.into(), 10_000), &note(&html("{}{}", &[&billing, &notice]))],
    );
    let Some(account) = &visit.account else {
        return Ok(stack([choice, cost, widgets::account_first(visit, "rent")]));
    };
    if money::units(&account.balance) < total {
        let draw = format!("Get {} MAI of test money", money::exact(deeds::draw(&visit.genesis)));
        let draw = visit
            .genesis
            .test_network
            .then(|| widgets::button(visit, "draw", ("account", &account.id), (Weight::First, &draw)));
        return Ok(stack([choice, cost, paragraph(&"Your balance does not cover that."), draw.unwrap_or_default()]));
    }
    let hidden = [
        ("offer", &*hex::encode(&offer.id)),
        ("price", &exact_price),
        ("total", &money::exact(total)),
        ("for", &seconds.to_string()),
        ("runs", runs),
        ("interruptible", if notice.is_some() { "yes" } else { "" }),
    ];
    let button = widgets::form(
        "/do/rent",
        &hidden,
        &Html::default(),
        (Weight::First, &format!("Rent for at most {at_most} MAI")),
    );
    Ok(stack([choice, cost, button]))
}
