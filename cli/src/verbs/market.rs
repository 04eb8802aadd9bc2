//! Machines, offers and trades.

mod book;
pub(super) mod capabilities;
pub(super) mod list;
mod outlook;
pub(crate) mod shown;

use super::{
    Desk,
    ids::{self, Of},
    lists, order, own_account, revoke,
};
use crate::{
    args::{MarketVerb, OfferVerb},
    client::ask,
    duration,
    error::{CliError, Result},
    money::{mai, parse_mai},
    output, question, sizes,
};
use capabilities::Capabilities;
use matrixai_pages::money::{CORE_OPS_PER_S, CORE_PRICE, default_price};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::calendar;
use serde_json::{Value, json};
use shown::{known, offer_value, offers_table, quantiles, quantiles_row};

pub(crate) async fn run(desk: &Desk, verb: MarketVerb) -> Result<()> {
    match verb {
        MarketVerb::List(args) if args.all => list::all(desk).await,
        MarketVerb::List(args) => list::search(desk, &args).await,
        MarketVerb::Attest { machine, quality, value } => {
            let value = sizes::bytes(&value).map_err(CliError::usage)?;
            let attest = v1::AttestMachine { machine: desk.id(Of::Machine, &machine).await?, quality, value };
            desk.submit(Kind::AttestMachine(attest), "attested").await
        }
        MarketVerb::Book { limit } => book::book(desk, limit).await,
        MarketVerb::Explain { order } => order::explain(desk, &order).await,
        MarketVerb::History { limit } => book::history(desk, limit).await,
    }
}

pub(crate) async fn offer(desk: &Desk, verb: OfferVerb) -> Result<()> {
    match verb {
        OfferVerb::Make {
            machine,
            price,
            min_s,
            max_s,
            valid,
            hours,
            disk,
            reserve,
            grace,
            grace_min,
            buyers,
            by_hour,
            yes,
        } => {
            let offer = v1::MakeOffer {
                machine: desk.id(Of::Machine, &machine).await?,
                price_per_hour: parse_mai(&price)?.to_string(),
                duration_min_s: min_s,
                duration_max_s: max_s,
                expires_ms: order::after(desk, hours.unwrap_or(valid)).await?,
                disk_gib: disk.unwrap_or(0),
                reserve_price: optional_mai(reserve)?,
                grace_min: notice_min(grace.or(grace_min).unwrap_or(0))?,
                buyers,
                by_second: !by_hour,
            };
            make(desk, offer, yes).await
        }
        OfferVerb::Amend { offer, price, valid, hours, reserve } => {
            let price = match price {
                Some(price) => parse_mai(&price)?.to_string(),
                None => own_offer(desk, &offer).await?.price_per_hour,
            };
            let expires_ms = match valid.or(hours) {
                None => 0,
                Some(valid) => order::after(desk, valid).await?,
            };
            let reserve_price = optional_mai(reserve)?;
            let amend = v1::AmendOffer {
                offer: desk.id(Of::Offer, &offer).await?,
                price_per_hour: price,
                expires_ms,
                reserve_price,
            };
            desk.submit(Kind::AmendOffer(amend), "amended").await
        }
        OfferVerb::Withdraw { offer } => withdraw(desk, &offer).await,
        OfferVerb::Revoke(args) => revoke::run(desk, args).await,
        OfferVerb::Suggest { machine } => suggest(desk, &machine).await,
        OfferVerb::Explain { offer } => outlook::explain(desk, &offer).await,
        OfferVerb::List { mine, all } => offers(desk, mine, all).await,
    }
}

/// Withdraws an offer, named by its own id or by that of its machine, and says what goes on.
async fn withdraw(desk: &Desk, named: &str) -> Result<()> {
    let (offers, digits) = (own_offers(desk, false).await?, named.to_ascii_lowercase());
    let of_machine: Vec<_> = offers.iter().filter(|offer| hex::encode(&offer.machine).starts_with(&digits)).collect();
    let id = match (desk.id(Of::Offer, named).await, of_machine.as_slice()) {
        (Ok(id), _) if offers.iter().any(|offer| offer.id == id) => id,
        (_, [only]) if named.len() >= ids::DIGITS_MIN => only.id.clone(),
        (id, _) => id?,
    };
    let done = match offers.iter().any(|offer| offer.id == id && offer.status == "rented") {
        true => "withdrawn; the rent that runs goes on until its time is over, or `matrixai order end` ends it",
        false => "withdrawn",
    };
    desk.submit(Kind::WithdrawOffer(v1::WithdrawOffer { offer: id }), done).await
}

/// Offers a machine, and says what of its owner's money is locked as its deposit now.
async fn make(desk: &Desk, offer: v1::MakeOffer, yes: bool) -> Result<()> {
    let (client, signer) = (desk.client().await?, desk.signer()?);
    let (machine, expires_ms) = (offer.machine.clone(), offer.expires_ms);
    let [min, max] = [offer.duration_min_s, offer.duration_max_s].map(duration::written);
    let request = v1::ListMachinesRequest { owner: own_account(&client, &signer).await?, ..Default::default() };
    let own_machine = async || {
        let reply = ask!(client, market_client::MarketClient.list_machines, request.clone());
        reply.map(|reply| reply.machines.into_iter().find(|row| row.id == machine))
    };
    // The cluster refuses the offer of a machine that is not among them.
    let runs = own_machine().await?.as_ref().map(Capabilities::of);
    if let Some(runs) = runs.filter(|runs| !runs.runs_programs()) {
        let warning = format!(
            "warning: {} Orders for programs pass this machine over, but offering it locks its deposit all the same. Start its worker \
             with `--containers renters` to change that; if you have, its log says why containers do not work.",
            runs.sentence()
        );
        question::announce(&warning, yes)?;
    }
    let made = client.submit_one(&signer, Kind::MakeOffer(offer)).await;
    let id = made.map_err(|error| error.about(&[("bad_duration", format!("--min {min} --max {max}"))]))?;
    let id = hex::encode(id);
    // It is offered, whether or not somebody answers now.
    let own = own_machine().await.unwrap_or_default();
    let stake = own.and_then(|row| known(&row.stake)).filter(|stake| stake != "0");
    let of_machine = |other: &&v1::Offer| other.machine == machine && hex::encode(&other.id) != id;
    let offers = own_offers(desk, false).await.unwrap_or_default();
    let others = offers.iter().filter(of_machine).count();
    let rented = offers.iter().any(|offer| hex::encode(&offer.id) == id && offer.status == "rented");
    let value = json!({ "result": "done", "id": id, "stake": stake, "others": others, "rented": rented, "renters_run": runs.map(Capabilities::names) });
    output::show(desk.format, &value, || {
        let taken =
            if rented { "\nAn order waited for it: it is rented (`order list` says at what price)." } else { "" };
        let locked = stake
            .as_ref()
            .map(|stake| format!("\n{stake} MAI are locked as the machine's deposit while it is offered."));
        let others = match others {
            0 => String::new(),
            1 => "\nThis machine has another offer (`offer list --mine`): whoever takes one has it.".to_owned(),
            _ => format!("\nThis machine has {others} other offers (`offer list --mine`): whoever takes one has it."),
        };
        let until = calendar::format_utc(expires_ms);
        let runs = runs.map(|runs| format!("\n{}", runs.sentence())).unwrap_or_default();
        format!("offered until {until} UTC (--valid): {id}{runs}{taken}{}{others}", locked.unwrap_or_default())
    });
    Ok(())
}

/// The notice before a machine is taken back, as whole minutes.
fn notice_min(seconds: u64) -> Result<u32> {
    u32::try_from(seconds.div_ceil(60)).map_err(|_| CliError::usage("--grace is 12h at most"))
}

fn optional_mai(text: Option<String>) -> Result<String> {
    Ok(text.map(|text| parse_mai(&text)).transpose()?.map(|amount| amount.to_string()).unwrap_or_default())
}

/// What the signing account offers, rented machines included; only what has not ended unless `all`.
async fn own_offers(desk: &Desk, all: bool) -> Result<Vec<v1::Offer>> {
    let client = desk.client().await?;
    let request = v1::ListOffersRequest { all: true, owner: own_account(&client, &desk.signer()?).await? };
    let mut offers = ask!(client, market_client::MarketClient.list_offers, request.clone())?.offers;
    offers.retain(|offer| all || matches!(offer.status.as_str(), "open" | "rented"));
    Ok(offers)
}

async fn own_offer(desk: &Desk, offer: &str) -> Result<v1::Offer> {
    let id = desk.id(Of::Offer, offer).await?;
    let found = own_offers(desk, false).await?.into_iter().find(|offer| offer.id == id);
    found.ok_or_else(|| CliError::refused(format!("this account has no open offer {offer}")))
}

async fn suggest(desk: &Desk, machine: &str) -> Result<()> {
    let client = desk.client().await?;
    let request = v1::SuggestPriceRequest { machine: desk.id(Of::Machine, machine).await? };
    let reply = ask!(client, market_client::MarketClient.suggest_price, request.clone())?;
    let (asked, agreed) = (reply.asked.unwrap_or_default(), reply.agreed.unwrap_or_default());
    let suggested = known(&reply.price_per_hour);
    let value = json!({
        "machine": machine, "fgemm_ops_per_s": reply.speed, "price_per_hour": suggested,
        "asked": quantiles(&asked), "agreed": quantiles(&agreed),
        "first_price": suggested.is_none().then(|| mai(default_price(reply.speed))),
    });
    output::show(desk.format, &value, || {
        let head = ["MAI/h for this speed", "machines", "10 %", "25 %", "50 %", "75 %", "90 %"];
        let rows = [quantiles_row("asked now", &asked), quantiles_row("agreed on lately", &agreed)];
        let table = output::table(&head, &rows);
        let speed = output::speed(reply.speed);
        match &suggested {
            Some(price) => format!("{table}\nA machine that computes {speed} is worth about {price} MAI an hour."),
            None => format!(
                "{table}\nNobody else offers or rented a machine like this one ({speed}) yet, so there is no market price. To begin with, \
                 {} MAI an hour is what `matrixai up` would ask on its test network: {} MAI for each {} of speed. `offer explain` says later \
                 how that fares.",
                mai(default_price(reply.speed)),
                mai(CORE_PRICE),
                output::speed(CORE_OPS_PER_S)
            ),
        }
    });
    Ok(())
}

async fn offers(desk: &Desk, mine: bool, all: bool) -> Result<()> {
    let offers = if mine { own_offers(desk, all).await? } else { lists::offers(&desk.client().await?, all).await? };
    let values: Vec<Value> = offers.iter().map(offer_value).collect();
    output::show(desk.format, &Value::Array(values), || offers_table(&offers));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::result::receipt;
    use matrixai_coordinator::views;
    use std::collections::BTreeSet;

    #[test]
    fn a_refusal_names_the_option_that_it_is_about() {
        let said = |name: &str| {
            let error = CliError::refused(format!("refused ({name}): a rent lasts at most 30 days"));
            error.about(&[("bad_away", "--away 1s".to_owned()), ("bad_duration", "--for 40d".to_owned())]).message
        };
        assert_eq!(said("bad_duration"), "`--for 40d`: refused (bad_duration): a rent lasts at most 30 days");
        assert!(said("zero_price").starts_with("refused"));
    }

    #[test]
    fn a_first_price_follows_the_speed() {
        let prices = [0, 1, 12_000_000_000, CORE_OPS_PER_S, u64::MAX].map(default_price).map(mai);
        assert_eq!(prices, ["0", "0.01", "0.36", "1.2", "553402322.22"]);
    }

    /// The names under which the web and the command line show something else.
    fn differing(web: &Value, own: &Value) -> BTreeSet<String> {
        let names = |value: &Value| value.as_object().map(|all| all.keys().cloned().collect()).unwrap_or_default();
        let (of_web, of_own): (BTreeSet<String>, BTreeSet<String>) = (names(web), names(own));
        assert_eq!(of_web, of_own);
        of_own.into_iter().filter(|name| web[name] != own[name]).collect()
    }

    #[test]
    fn the_web_and_the_command_line_show_the_same() {
        let but = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<BTreeSet<_>>();
        let offer = v1::Offer { id: vec![1; 20], buyers: "account.age > 3".to_owned(), ..v1::Offer::default() };
        assert_eq!(differing(&views::offer(&offer), &offer_value(&offer)), but(&["disk_gib"]));
        let machine = v1::Machine { id: vec![2; 20], cps: 5, ..v1::Machine::default() };
        let shown = list::machine_value(&machine, Some("7"));
        assert_eq!(differing(&views::machine(&machine, Some("7")), &shown), but(&["class"]));
        let share = v1::Share { speed_matched: 3, speed: 4, ..v1::Share::default() };
        let job = v1::Job { id: vec![3; 20], shares: vec![share], ..v1::Job::default() };
        let (web, own) = (views::job(&job), receipt(&job));
        assert_eq!(differing(&web, &own), but(&["accuracy", "rounds", "shares"]));
        assert_eq!(differing(&web["shares"][0], &own["shares"][0]), but(&["speed"]));
    }
}
