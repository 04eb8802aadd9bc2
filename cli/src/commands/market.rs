//! The `market` and `offer` subcommands.

mod book;
pub(super) mod capabilities;
pub(crate) mod display;
mod explain_offer;
pub(super) mod list;

use super::{CliContext, order, paging, revoke};
use crate::{
    args::{MarketCommand, OfferCommand},
    confirm, output,
};
use capabilities::Capabilities;
use display::{offer_value, offers_table, optional_amount, quantiles, quantiles_row};
use matrixai_client::{
    Error, Result, ask, duration, format,
    ids::{self, IdKind},
    money::{mai, parse_mai},
    sizes,
};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::{
    calendar,
    money::{CORE_OPS_PER_S, CORE_PRICE, default_price},
};
use serde_json::{Value, json};

pub(crate) async fn run(context: &CliContext, subcommand: MarketCommand) -> Result<()> {
    match subcommand {
        MarketCommand::List(args) if args.all => list::all(context).await,
        MarketCommand::List(args) => list::search(context, &args).await,
        MarketCommand::Attest { machine, quality, value } => {
            let value = sizes::bytes(&value).map_err(Error::usage)?;
            let attest = v1::AttestMachine {
                machine: context.resolve_id(IdKind::Machine, &machine).await?,
                quality,
                value,
            };
            context.submit(Kind::AttestMachine(attest), "attested").await
        }
        MarketCommand::Book { limit } => book::book(context, limit).await,
        MarketCommand::Explain { order } => order::explain(context, &order).await,
        MarketCommand::History { limit } => book::history(context, limit).await,
    }
}

pub(crate) async fn offer(context: &CliContext, subcommand: OfferCommand) -> Result<()> {
    match subcommand {
        OfferCommand::Make {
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
                machine: context.resolve_id(IdKind::Machine, &machine).await?,
                price_per_hour: parse_mai(&price)?.to_string(),
                duration_min_s: min_s,
                duration_max_s: max_s,
                expires_ms: order::ledger_time_after(context, hours.unwrap_or(valid)).await?,
                disk_gib: disk.unwrap_or(0),
                reserve_price: optional_mai(reserve)?,
                grace_min: grace_minutes(grace.or(grace_min).unwrap_or(0))?,
                buyers,
                by_second: !by_hour,
            };
            make_offer(context, offer, yes).await
        }
        OfferCommand::Amend { offer, price, valid, hours, reserve } => {
            let price = match price {
                Some(price) => parse_mai(&price)?.to_string(),
                None => own_offer(context, &offer).await?.price_per_hour,
            };
            let expires_ms = match valid.or(hours) {
                None => 0,
                Some(valid) => order::ledger_time_after(context, valid).await?,
            };
            let reserve_price = optional_mai(reserve)?;
            let amend = v1::AmendOffer {
                offer: context.resolve_id(IdKind::Offer, &offer).await?,
                price_per_hour: price,
                expires_ms,
                reserve_price,
            };
            context.submit(Kind::AmendOffer(amend), "amended").await
        }
        OfferCommand::Withdraw { offer } => withdraw(context, &offer).await,
        OfferCommand::Revoke(args) => revoke::run(context, args).await,
        OfferCommand::Suggest { machine } => suggest(context, &machine).await,
        OfferCommand::Explain { offer } => explain_offer::explain(context, &offer).await,
        OfferCommand::List { mine, all, cursor } => {
            offers(context, mine, all, paging::decode(cursor.as_deref())?).await
        }
    }
}

/// Withdraws an offer, identified by its own id or its machine's, and mentions any rental that
/// continues.
async fn withdraw(context: &CliContext, named: &str) -> Result<()> {
    let (offers, digits) = (own_offers(context).await?, named.to_ascii_lowercase());
    let of_machine: Vec<_> =
        offers.iter().filter(|offer| hex::encode(&offer.machine).starts_with(&digits)).collect();
    let id = match (context.resolve_id(IdKind::Offer, named).await, of_machine.as_slice()) {
        (Ok(id), _) if offers.iter().any(|offer| offer.id == id) => id,
        (_, [only]) if named.len() >= ids::DIGITS_MIN => only.id.clone(),
        (_, [_, _, ..]) if named.len() >= ids::DIGITS_MIN => {
            let ids: Vec<String> = of_machine.iter().map(|offer| hex::encode(&offer.id)).collect();
            let reason = format!("{named} has several offers, so name one of {}", ids.join(", "));
            return Err(Error::usage(reason).named("ambiguous"));
        }
        (id, _) => id?,
    };
    let success_text = match offers.iter().any(|offer| offer.id == id && offer.status == "rented") {
        true => {
            "withdrawn; the current rental continues until its time is over or `matrixai order \
             end` ends it"
        }
        false => "withdrawn",
    };
    context.submit(Kind::WithdrawOffer(v1::WithdrawOffer { offer: id }), success_text).await
}

/// Offers a machine, and reports how much of the owner's money is now locked as its stake.
async fn make_offer(context: &CliContext, offer: v1::MakeOffer, yes: bool) -> Result<()> {
    let (client, signer) = (context.client().await?, context.signer()?);
    let (machine, expires_ms) = (offer.machine.clone(), offer.expires_ms);
    let [min, max] = [offer.duration_min_s, offer.duration_max_s].map(duration::format_exact);
    let request =
        v1::ListMachinesRequest { owner: client.own_account(&signer).await?, ..Default::default() };
    let own_machine = async || {
        let reply = ask!(client, market_client::MarketClient.list_machines, request.clone());
        reply.map(|reply| reply.machines.into_iter().find(|row| row.id == machine))
    };
    // If the machine is not the account's, no warning is needed because the cluster refuses the
    // offer.
    let capabilities = own_machine().await?.as_ref().map(Capabilities::of);
    if let Some(capabilities) = capabilities.filter(|capabilities| !capabilities.runs_programs()) {
        let warning = format!(
            "warning: {} Orders for containers or plain programs skip this machine, but offering \
             it still locks its deposit. On Linux, start its worker with `--containers renters` \
             to change that; if you already have, its log says why containers do not work.",
            capabilities.sentence()
        );
        confirm::announce(&warning, yes)?;
    }
    let submitted = client.submit_one(&signer, Kind::MakeOffer(offer)).await;
    let id = submitted.map_err(|error| {
        crate::error::blame_option(error, &[("bad_duration", format!("--min {min} --max {max}"))])
    })?;
    let id = hex::encode(id);
    // The offer has been placed, so failures of the following reads are ignored.
    let own = own_machine().await.unwrap_or_default();
    let stake = own.and_then(|row| optional_amount(&row.stake)).filter(|stake| stake != "0");
    let of_machine = |other: &&v1::Offer| other.machine == machine && hex::encode(&other.id) != id;
    let offers = own_offers(context).await.unwrap_or_default();
    let others = offers.iter().filter(of_machine).count();
    let rented =
        offers.iter().any(|offer| hex::encode(&offer.id) == id && offer.status == "rented");
    let value = json!({ "result": "done", "id": id, "stake": stake, "others": others, "rented": rented, "renters_run": capabilities.map(Capabilities::names) });
    output::show(context.format, &value, || {
        let taken = if rented {
            "\nA waiting order matched, so the machine is already rented (`order list` shows the \
             price)."
        } else {
            ""
        };
        let locked = stake.as_ref().map(|stake| {
            format!("\n{stake} MAI are locked as the machine's deposit while it is offered.")
        });
        let others = match others {
            0 => String::new(),
            1 => "\nThis machine has another offer (`offer list --mine`): the first one to be \
                  taken rents the machine."
                .to_owned(),
            _ => format!(
                "\nThis machine has {others} other offers (`offer list --mine`): the first one to \
                 be taken rents the machine."
            ),
        };
        let until = calendar::format_utc(expires_ms);
        let capabilities = capabilities
            .map(|capabilities| format!("\n{}", capabilities.sentence()))
            .unwrap_or_default();
        format!(
            "offered until {until} UTC (--valid): {id}{capabilities}{taken}{}{others}",
            locked.unwrap_or_default()
        )
    });
    Ok(())
}

/// Converts the grace period before preemption to whole minutes, rounded up.
fn grace_minutes(seconds: u64) -> Result<u32> {
    u32::try_from(seconds.div_ceil(60)).map_err(|_| Error::usage("--grace must be at most 12h"))
}

fn optional_mai(text: Option<String>) -> Result<String> {
    Ok(text
        .map(|text| parse_mai(&text))
        .transpose()?
        .map(|amount| amount.to_string())
        .unwrap_or_default())
}

/// Fetches the signing account's open and rented offers.
async fn own_offers(context: &CliContext) -> Result<Vec<v1::Offer>> {
    let client = context.client().await?;
    let mut offers = client.offers_of(client.own_account(&context.signer()?).await?, true).await?;
    offers.retain(|offer| matches!(offer.status.as_str(), "open" | "rented"));
    Ok(offers)
}

async fn own_offer(context: &CliContext, offer: &str) -> Result<v1::Offer> {
    let id = context.resolve_id(IdKind::Offer, offer).await?;
    let found = own_offers(context).await?.into_iter().find(|offer| offer.id == id);
    found.ok_or_else(|| Error::refused(format!("this account has no open offer {offer}")))
}

async fn suggest(context: &CliContext, machine: &str) -> Result<()> {
    let client = context.client().await?;
    let request =
        v1::SuggestPriceRequest { machine: context.resolve_id(IdKind::Machine, machine).await? };
    let reply = ask!(client, market_client::MarketClient.suggest_price, request.clone())?;
    let (asked, agreed) = (reply.asked.unwrap_or_default(), reply.agreed.unwrap_or_default());
    let suggested = optional_amount(&reply.price_per_hour);
    let value = json!({
        "machine": machine, "fgemm_ops_per_s": reply.speed, "price_per_hour": suggested,
        "asked": quantiles(&asked), "agreed": quantiles(&agreed),
        "first_price": suggested.is_none().then(|| mai(default_price(reply.speed))),
    });
    output::show(context.format, &value, || {
        let head = ["MAI/h for this speed", "machines", "10 %", "25 %", "50 %", "75 %", "90 %"];
        let rows = [quantiles_row("asked now", &asked), quantiles_row("agreed recently", &agreed)];
        let table = output::table(&head, &rows);
        let speed = format::speed(reply.speed);
        match &suggested {
            Some(price) => format!(
                "{table}\nA machine that computes {speed} is worth about {price} MAI an hour."
            ),
            None => format!(
                "{table}\nNobody else has offered or rented a machine like this one ({speed}) \
                 yet, so there is no market price. As a starting point, `matrixai up` would ask \
                 {} MAI an hour on its test network: {} MAI for each {} of speed. Later, `offer \
                 explain` shows how the offer compares.",
                mai(default_price(reply.speed)),
                mai(CORE_PRICE),
                format::speed(CORE_OPS_PER_S)
            ),
        }
    });
    Ok(())
}

async fn offers(context: &CliContext, mine: bool, all: bool, cursor: Vec<u8>) -> Result<()> {
    let v1::ListOffersReply { offers, next_cursor } = if mine && !all {
        v1::ListOffersReply { offers: own_offers(context).await?, next_cursor: Vec::new() }
    } else if !all {
        let offers = context.client().await?.list_offers(false).await?;
        v1::ListOffersReply { offers, next_cursor: Vec::new() }
    } else {
        let client = context.client().await?;
        let owner = if mine { client.own_account(&context.signer()?).await? } else { Vec::new() };
        let page = client.offers_page(owner, all, cursor).await?;
        paging::warn_if_incomplete(&client).await;
        page
    };
    let values: Vec<Value> = offers.iter().map(offer_value).collect();
    output::show(context.format, &Value::Array(values), || offers_table(&offers));
    paging::print_next("offers", &hex::encode(next_cursor));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::result::receipt;
    use matrixai_views as views;
    use std::collections::BTreeSet;

    #[test]
    fn a_refusal_names_the_option_that_it_is_about() {
        let message = |name: &str| {
            let error = Error::refused(format!("refused ({name}): a rent lasts at most 30 days"))
                .named(name.to_owned());
            crate::error::blame_option(
                error,
                &[("bad_away", "--away 1s".to_owned()), ("bad_duration", "--for 40d".to_owned())],
            )
            .message_with_hint()
        };
        assert_eq!(
            message("bad_duration"),
            "`--for 40d`: refused (bad_duration): a rent lasts at most 30 days"
        );
        assert!(message("zero_price").starts_with("refused"));
    }

    #[test]
    fn a_first_price_follows_the_speed() {
        let prices = [0, 1, 12_000_000_000, CORE_OPS_PER_S, u64::MAX].map(default_price).map(mai);
        assert_eq!(prices, ["0", "0.01", "0.36", "1.2", "553402322.22"]);
    }

    /// Returns the JSON keys whose values differ between the web API and the CLI.
    fn differing(web: &Value, own: &Value) -> BTreeSet<String> {
        let names = |value: &Value| {
            value.as_object().map(|all| all.keys().cloned().collect()).unwrap_or_default()
        };
        let (of_web, of_own): (BTreeSet<String>, BTreeSet<String>) = (names(web), names(own));
        assert_eq!(of_web, of_own);
        of_own.into_iter().filter(|name| web[name] != own[name]).collect()
    }

    #[test]
    fn the_web_and_the_command_line_show_the_same() {
        let key_set =
            |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<BTreeSet<_>>();
        let offer = v1::Offer {
            id: vec![1; 20],
            buyers: "account.age > 3".to_owned(),
            ..v1::Offer::default()
        };
        assert_eq!(differing(&views::offer(&offer), &offer_value(&offer)), key_set(&["disk_gib"]));
        let machine = v1::Machine { id: vec![2; 20], cps: 5, ..v1::Machine::default() };
        let shown = list::machine_value(&machine, Some("7"));
        assert_eq!(differing(&views::machine(&machine, Some("7")), &shown), key_set(&["class"]));
        let share = v1::Share { speed_matched: 3, speed: 4, ..v1::Share::default() };
        // A receipt leaves out an empty member or project, so that the proofs of earlier releases still match.
        let (member, project) = ("ann".to_owned(), "maps".to_owned());
        let job =
            v1::Job { id: vec![3; 20], shares: vec![share], member, project, ..v1::Job::default() };
        let (web, own) = (views::job(&job), receipt(&job));
        assert_eq!(differing(&web, &own), key_set(&["accuracy", "rounds", "shares"]));
        assert_eq!(differing(&web["shares"][0], &own["shares"][0]), key_set(&["speed"]));
    }
}
