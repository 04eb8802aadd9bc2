//! Form actions: each converts a submitted form into the commands that the equivalent subcommand
//! would sign.

use crate::{
    capability::{self, Capabilities},
    form::Form,
    problem::{PageError, Result},
    request_context::RequestContext,
    site::ask,
    withdrawal_form::{self, WithdrawalForm},
};
use matrixai_proto::v1::{self, command::Kind, sharing_client::SharingClient};
use matrixai_protocol::{
    calendar::DAY_MS,
    money::{self, UNIT},
};

/// The name of the action that opens an account, for which the local agent creates a key.
pub(crate) const OPEN_ACCOUNT: &str = "open-account";
/// The test money that one faucet request draws, in minor units, unless the network's daily limit
/// is lower.
const FAUCET_AMOUNT: u128 = 25 * UNIT;
/// How far back to look for the rental that a form created, since the form may be a resubmission.
const RECENT_RENTAL_MS: u64 = 60_000;
/// The lifetime of an offer to rent out a machine that is made through the web pages, in days.
pub(crate) const OFFER_DAYS: u64 = 30;

/// The commands of a form action and the page to show afterwards. The first command's outcome
/// decides whether the action succeeded.
#[derive(Debug)]
pub(crate) struct FormAction {
    pub(crate) commands: Vec<Kind>,
    /// Whether the commands are atomic: either all of them succeed or none does.
    pub(crate) linked: bool,
    pub(crate) next: String,
}

/// Builds the named action from a form.
///
/// # Errors
/// Fails for an unknown action name or an invalid form field.
pub(crate) async fn build(context: &RequestContext, name: &str, form: &Form) -> Result<FormAction> {
    let now_ms = context.status.now_ms;
    let offer_expires_ms = now_ms.saturating_add(OFFER_DAYS * DAY_MS);
    let faucet_draw =
        || Kind::FaucetDraw(v1::FaucetDraw { amount: faucet_draw(&context.genesis).to_string() });
    let (command, next) = match name {
        OPEN_ACCOUNT => {
            let recovery_key = if form.text("recovery").is_empty() {
                Vec::new()
            } else {
                form.bytes("recovery", 32)?
            };
            let opening = Kind::CreateAccount(v1::CreateAccount { recovery_key });
            let commands = [opening]
                .into_iter()
                .chain(context.genesis.test_network.then(faucet_draw))
                .collect();
            return Ok(FormAction { commands, linked: false, next: form.next("/account") });
        }
        "recover" => {
            let (account, new_key) = (form.id("account")?, form.bytes("key", 32)?);
            let recover = v1::RecoverAccount {
                account,
                new_key,
                possession: form.bytes("possession", 64)?,
                recovery_key: Vec::new(),
            };
            (Kind::RecoverAccount(recover), "/account")
        }
        "draw" => (faucet_draw(), "/account"),
        "send" => {
            let (to, amount) = (form.id("account")?, form.amount("amount")?.to_string());
            (
                Kind::Transfer(v1::Transfer {
                    to,
                    amount,
                    memo: form.text("memo").to_owned(),
                    open: false,
                }),
                "/account",
            )
        }
        "payout" => {
            let to = if form.text("account").is_empty() { Vec::new() } else { form.id("account")? };
            (Kind::SetPayout(v1::SetPayout { to }), "/account")
        }
        withdrawal_form::ACTION => {
            withdrawal_form::check_receiver(context, form).await?;
            let withdrawal = WithdrawalForm::parse(&context.genesis, form)?;
            (withdrawal.command(&context.own_id())?, "/account#withdrawals")
        }
        "rent" => {
            // An order for an offer that no longer exists also succeeds, but rents nothing. The
            // next page reports that.
            let order = order(form, now_ms)?;
            let next = format!(
                "/account?offer={}&since={}#rents",
                hex::encode(&order.offer),
                now_ms.saturating_sub(RECENT_RENTAL_MS)
            );
            return Ok(FormAction { commands: vec![Kind::PlaceOrder(order)], linked: false, next });
        }
        "cancel-order" => {
            (Kind::CancelOrder(v1::CancelOrder { order: form.id("order")? }), "/account")
        }
        "end-rent" => {
            (Kind::EndAgreement(v1::EndAgreement { agreement: form.id("agreement")? }), "/account")
        }
        "extend-rent" => (Kind::RenewAgreement(renewal(form)?), "/account"),
        "revoke" => {
            let name = form.raw("member").to_owned();
            (
                Kind::RevokeAccess(v1::RevokeAccess { name, keeps_members: false }),
                "/account/members",
            )
        }
        "stop-job" => (Kind::CancelJob(v1::CancelJob { job: form.id("job")? }), "/jobs"),
        "enrol" => (Kind::EnrolMachine(enrolment(context, form).await?), "/share"),
        "offer" => {
            let offer = v1::MakeOffer {
                machine: form.id("machine")?,
                price_per_hour: form.amount("price")?.to_string(),
                duration_min_s: 1,
                duration_max_s: seconds(form, "longest")?,
                expires_ms: offer_expires_ms,
                by_second: true,
                ..Default::default()
            };
            (Kind::MakeOffer(offer), "/share")
        }
        "reprice" => {
            let (offer, price_per_hour) = (form.id("offer")?, form.amount("price")?.to_string());
            (
                Kind::AmendOffer(v1::AmendOffer {
                    offer,
                    price_per_hour,
                    expires_ms: offer_expires_ms,
                    ..Default::default()
                }),
                "/share",
            )
        }
        "withdraw" => {
            (Kind::WithdrawOffer(v1::WithdrawOffer { offer: form.id("offer")? }), "/share")
        }
        "rest" | "resume" => (pause_command(form, name == "rest")?, "/share"),
        "take-back" => {
            // Pause the machine first, or the next buyer could rent it immediately.
            let ending = Kind::EndAgreement(v1::EndAgreement { agreement: form.id("agreement")? });
            return Ok(FormAction {
                commands: vec![pause_command(form, true)?, ending],
                linked: true,
                next: form.next("/share"),
            });
        }
        "retire" => {
            (Kind::RevokeMachine(v1::RevokeMachine { machine: form.id("machine")? }), "/share")
        }
        _ => return Err(PageError::not_found("There is no such page.")),
    };
    Ok(FormAction { commands: vec![command], linked: false, next: form.next(next) })
}

/// Returns the terms that the wallet shows beside an action's commands, which do not contain them.
pub(crate) fn terms(context: &RequestContext, name: &str, form: &Form) -> Option<String> {
    let withdrawal = (name == withdrawal_form::ACTION)
        .then(|| WithdrawalForm::parse(&context.genesis, form).ok());
    withdrawal.flatten().map(|withdrawal| withdrawal.terms())
}

/// Returns the amount of test money that one faucet request gives, in minor units.
pub(crate) fn faucet_draw(genesis: &v1::Genesis) -> u128 {
    FAUCET_AMOUNT.min(money::units(&genesis.faucet_daily))
}

/// Builds an order within the limits that the page showed, either for one offer now or for the
/// first matching machine within a day.
fn order(form: &Form, now_ms: u64) -> Result<v1::PlaceOrder> {
    let runs = Capabilities::query(form.text("runs"));
    let query = match capability::pool_condition(form)? {
        Some(pool) => format!("{pool} && ({runs})"),
        None => runs,
    };
    let order = v1::PlaceOrder {
        machines: 1,
        price_limit: form.amount("price")?.to_string(),
        total_limit: form.amount("total")?.to_string(),
        duration_s: seconds(form, "for")?,
        interruptible: !form.text("interruptible").is_empty(),
        query,
        ..Default::default()
    };
    Ok(match form.text("offer") {
        "" => v1::PlaceOrder { expires_ms: now_ms.saturating_add(DAY_MS), ..order },
        _ => v1::PlaceOrder { offer: form.id("offer")?, immediate: true, ..order },
    })
}

fn renewal(form: &Form) -> Result<v1::RenewAgreement> {
    let chosen = form.text("extension").split_once(':');
    let chosen = chosen.and_then(|(time, cost)| time.parse().ok().zip(cost.parse::<u128>().ok()));
    let (duration_s, cost) = chosen.ok_or_else(|| PageError::bad_request("Choose a duration."))?;
    let agreement = form.id("agreement")?;
    Ok(v1::RenewAgreement { agreement, duration_s, cost_limit: cost.to_string() })
}

fn seconds(form: &Form, name: &str) -> Result<u64> {
    form.number(name).ok_or_else(|| PageError::bad_request("Choose a duration."))
}

fn pause_command(form: &Form, rests: bool) -> Result<Kind> {
    Ok(Kind::RestMachine(v1::RestMachine { machine: form.id("machine")?, rests }))
}

async fn enrolment(context: &RequestContext, form: &Form) -> Result<v1::EnrolMachine> {
    let machine = form.id("machine")?;
    let request =
        v1::ListKnocksRequest { owner: context.own_id(), invitation: form.bytes("invitation", 8)? };
    let waiting = ask!(context.site, SharingClient.list_knocks, request)?.machines;
    let found = waiting
        .into_iter()
        .find(|waiting| waiting.machine == machine)
        .and_then(|waiting| waiting.enrolment);
    found.ok_or_else(|| {
        PageError::bad_request(
            "This machine is no longer waiting for approval. Either it is already in your \
             account, or its worker has stopped.",
        )
    })
}
