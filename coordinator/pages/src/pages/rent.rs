//! The rental pages, where a buyer chooses a duration and sees the maximum cost that will be
//! reserved.

use super::{hardware, orders};
use crate::{
    actions,
    capability::{self, Capabilities, REQUIREMENTS},
    components::{self, card, definition_list, heading, note, paragraph, stack, two_columns},
    html::{Html, html},
    layout::{Page, Section},
    problem::{PageError, Result},
    request_context::RequestContext,
    roles::Role,
    site::ask,
    units,
    widgets::{self, ButtonStyle, RENTAL_DURATIONS_S},
};
use matrixai_proto::v1::{self, market_client::MarketClient};
use matrixai_protocol::money;

const DEFAULT_DURATION_S: u64 = 3_600;

/// Renders `/rent/MACHINE`, the page for renting one machine.
pub(crate) async fn page(context: &RequestContext) -> Result<Page> {
    let request = v1::ExplainMachineRequest { machine: context.id("machine").await? };
    let found = ask!(context.site, MarketClient.explain_machine, request)?;
    let machine = found.machine.unwrap_or_default();
    if let Some(agreement) =
        found.agreement.as_ref().filter(|agreement| context.is_own(&agreement.buyer))
    {
        let rental = html(
            "<ul class=\"rows\">{}</ul>",
            &[&orders::rental_item(context, agreement, &machine)],
        );
        let lead = html(
            "All your rentals are listed under <a href=\"/account#rents\">My account</a>.",
            &[],
        );
        let content = stack([
            heading("You are renting this machine", &lead),
            card("rents", "Your rental", &rental),
        ]);
        return Ok(
            Page::new(Section::Market, "You are renting this machine", content).without_refresh()
        );
    }
    let open = found.offers.iter().filter(|offer| offer.status == "open");
    let Some(offer) = open.min_by_key(|offer| !offer.buyers.is_empty()) else {
        return Err(PageError::not_found(
            "This machine is not available. Someone has rented it, or its owner has withdrawn the \
             offer.",
        ));
    };
    let capabilities = Capabilities::for_renters(&machine);
    let containers = match (capabilities.containers, capabilities.internet) {
        (false, _) => "no: it cannot run images or install packages".to_owned(),
        (true, internet) => format!(
            "yes, {} internet access and with {}",
            if internet { "with" } else { "without" },
            if capabilities.container_gpus == 0 {
                "no GPU".to_owned()
            } else {
                units::count(capabilities.container_gpus, "GPU")
            }
        ),
    };
    let details = definition_list(&[
        ("Hardware", &hardware::resources(&machine, offer.disk_gib)),
        ("Speed", &hardware::speed(&machine, context.status.now_ms)),
        ("Reliability", &hardware::reliability(machine.reliability)),
        ("Location", &hardware::location(&machine)),
        ("Containers", &containers),
        (
            "Plain programs",
            &if capabilities.programs { "yes, directly on the machine" } else { "no" },
        ),
        ("Training", &"yes"),
        ("Price", &format!("{} per hour", units::mai(&offer.price_per_hour))),
        ("Machine", &components::machine_link(&machine.id)),
    ]);
    let training = html(
        "<p>A training job rents its own machines, for as long as it needs them.</p><p><a \
         class=\"button second\" href=\"{}\">Train a model on it</a></p>",
        &[&hardware::training_form(&machine)],
    );
    let (title, order_form) = match capabilities.is_rentable() {
        true => {
            let limit = (!capabilities.containers).then(|| {
                html(
                    "<p class=\"notice\">This machine cannot run containers. It can only run a \
                     folder that you upload, using the programs already installed on it.</p>",
                    &[],
                )
            });
            let order_form = terms(context, offer, &capabilities.required()).await?;
            (
                "Rent",
                stack([
                    limit.unwrap_or_default(),
                    order_form,
                    html("<h3>Or train a model</h3>", &[]),
                    training,
                ]),
            )
        }
        false => {
            let reason = "This machine runs neither containers nor programs for renters, so it \
                          cannot be rented. It can train a model.";
            ("Train on", stack([paragraph(&reason), training]))
        }
    };
    let title = format!("{title} {}", hardware::name(&machine));
    let content = stack([
        heading(
            &title,
            &"While you rent this machine, it runs only your jobs. Its owner could inspect them \
              and their data.",
        ),
        two_columns(
            &card("terms", "Your rental", &order_form),
            &card("machine", "The machine", &details),
        ),
    ]);
    // The page is never refreshed, so that the price cannot change between reading it and clicking.
    Ok(Page::new(Section::Market, title, content).without_refresh())
}

/// Renders `/rent`, which places an order for the first matching machine, or for the first one of
/// the pool that the parameter `pool` names.
pub(crate) async fn next_free(context: &RequestContext) -> Result<Page> {
    let pool = match context.query.text("pool").to_owned() {
        name if name.is_empty() => None,
        name => ask!(context.site, MarketClient.get_pool, v1::GetPoolRequest { name })?.pool,
    };
    let price = match (context.query.text("price"), &pool) {
        ("", Some(pool)) => money::units(&pool.price_per_hour),
        ("", None) => money::CORE_PRICE * 4,
        _ => context.query.amount("price")?,
    };
    let any = v1::Offer {
        price_per_hour: price.to_string(),
        duration_min_s: 1,
        duration_max_s: pool.as_ref().map_or(u64::MAX, |pool| pool.duration_max_s),
        by_second: pool.is_some(),
        ..Default::default()
    };
    let title = match pool {
        Some(pool) => format!("Rent a machine of the pool {}", pool.name),
        None => "Rent the next free machine".to_owned(),
    };
    let lead = "Your order stays open for a day, and rents the first machine that is within your \
                price and supports what you choose here.";
    let runs = Some(context.query.text("runs"))
        .filter(|runs| capability::condition(runs).is_some())
        .unwrap_or("containers");
    let content = stack([
        heading(&title, &lead),
        card("terms", "Your order", &terms(context, &any, runs).await?),
    ]);
    Ok(Page::new(Section::Market, title, content).without_refresh())
}

/// Renders the choice of duration, the maximum cost and the rent button. An offer without an id
/// stands for any offer up to its price. `runs` names the capabilities that the order requires.
async fn terms(context: &RequestContext, offer: &v1::Offer, runs: &str) -> Result<Html> {
    let (min, max) = (offer.duration_min_s, offer.duration_max_s.max(offer.duration_min_s));
    let seconds = context.query.number("for").unwrap_or(DEFAULT_DURATION_S).clamp(min, max);
    let mut durations: Vec<u64> = RENTAL_DURATIONS_S
        .iter()
        .map(|length| (*length).clamp(min, max))
        .chain([seconds])
        .collect();
    durations.sort_unstable();
    durations.dedup();
    let (price, fee_bp) = (money::units(&offer.price_per_hour), context.fee_bp().await?);
    let total = money::reserved_amount(price, seconds, fee_bp);
    let (exact_price, at_most) = (money::exact(price), money::at_most(total));
    let pool = context.query.text("pool");
    let choice = html(
        "<form class=\"filters\" data-at-once>{}{}{}{}<button \
         class=\"second\">Calculate</button></form>",
        &[
            &(!pool.is_empty()).then(|| widgets::hidden_input("pool", pool)),
            &widgets::select(
                "Duration",
                ("for", &seconds.to_string()),
                &widgets::duration_options(durations),
            ),
            &offer.id.is_empty().then(|| {
                widgets::select(
                    "Must support",
                    ("runs", runs),
                    &REQUIREMENTS.map(|(name, label, _)| (name, label)),
                )
            }),
            &offer.id.is_empty().then(|| widgets::amount("Maximum MAI/h", ("price", &exact_price))),
        ],
    );
    let billing = match offer.by_second {
        true => {
            "You are billed by the second, with a minimum of one minute, and can end the rental at \
             any time."
        }
        false if offer.id.is_empty() => {
            "You pay the price of the machine that you get, and can cancel the order until it is \
             matched."
        }
        false => "If you end the rental early, the current hour is billed in full.",
    };
    let notice = (!offer.reserve_price.is_empty()).then(|| {
        format!(
            " A higher-paying order may preempt your rental, with a grace period of {} min.",
            offer.grace_min
        )
    });
    let cost = html(
        "<p><b>{} MAI will be reserved</b>, including the network's fee of {}. Unused funds are \
         refunded.</p>{}",
        &[
            &at_most,
            &units::percent(fee_bp.into(), 10_000),
            &note(&html("{}{}", &[&billing, &notice])),
        ],
    );
    let Some(account) = &context.account else {
        return Ok(stack([choice, cost, widgets::sign_up_prompt(context, "rent")]));
    };
    if !context.permits(Role::Submit) {
        return Ok(stack([choice, cost, Role::Submit.needed_to("rent machines")]));
    }
    if let Some(member) = context.member().filter(|of| money::units(&of.available_today) < total) {
        let available = money::at_least(money::units(&member.available_today));
        let reason = format!("Your daily budget has only {available} MAI left for today.");
        return Ok(stack([choice, cost, paragraph(&reason)]));
    }
    if money::units(&account.balance) < total {
        let draw = format!(
            "Get {} MAI of test money",
            money::exact(actions::faucet_draw(&context.genesis))
        );
        let draw = (context.genesis.test_network && context.permits(Role::Owner)).then(|| {
            widgets::button(
                context,
                "draw",
                ("account", &account.id),
                (ButtonStyle::Primary, &draw),
            )
        });
        return Ok(stack([
            choice,
            cost,
            paragraph(&"Your balance does not cover this amount."),
            draw.unwrap_or_default(),
            match context.genesis.backing {
                Some(_) => {
                    html("<p><a class=\"button\" href=\"/account#pay-in\">Pay in</a></p>", &[])
                }
                None => Html::default(),
            },
        ]));
    }
    let hidden = [
        ("offer", &*hex::encode(&offer.id)),
        ("price", &exact_price),
        ("total", &money::exact(total)),
        ("for", &seconds.to_string()),
        ("runs", runs),
        ("pool", pool),
        ("interruptible", if notice.is_some() { "yes" } else { "" }),
    ];
    let button = widgets::form(
        "/do/rent",
        &hidden,
        &widgets::project(context, None),
        (ButtonStyle::Primary, &format!("Rent for at most {at_most} MAI")),
    );
    Ok(stack([choice, cost, button]))
}
