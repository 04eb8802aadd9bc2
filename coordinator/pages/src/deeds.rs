//! What the buttons do: from a form to the commands that the command line would sign for the same wish.

use crate::{
    capability::Capabilities,
    form::Form,
    money::{self, UNIT},
    problem::{Problem, Result},
    site::ask,
    visit::Visit,
};
use matrixai_proto::v1::{self, command::Kind, sharing_client::SharingClient};

/// The deed for which the keeper makes a key.
pub(crate) const OPEN_ACCOUNT: &str = "open-account";
/// Test money that one press of the button draws, minor units, unless the network gives less in a day.
const DRAW: u128 = 25 * UNIT;
/// An agreement that is so much older than a form may be that form's, if it is sent again.
const RENT_LATELY_MS: u64 = 60_000;
const DAY_MS: u64 = 86_400_000;
/// How long an offer from a page stands, days.
pub(crate) const OFFER_DAYS: u64 = 30;

/// Commands, of which the first decides whether the deed was done, and the page to go on with.
#[derive(Debug)]
pub(crate) struct Deed {
    pub(crate) commands: Vec<Kind>,
    /// Whether all of them happen or none.
    pub(crate) linked: bool,
    pub(crate) next: String,
}

/// The deed of a name.
///
/// # Errors
/// For a name that is none, and for what is wrong in the form.
pub(crate) async fn of(visit: &Visit, name: &str, form: &Form) -> Result<Deed> {
    let now_ms = visit.status.now_ms;
    let lapses_ms = now_ms.saturating_add(OFFER_DAYS * DAY_MS);
    let draw = || Kind::FaucetDraw(v1::FaucetDraw { amount: draw(&visit.genesis).to_string() });
    let (command, next) = match name {
        OPEN_ACCOUNT => {
            let recovery_key = if form.text("recovery").is_empty() { Vec::new() } else { form.bytes("recovery", 32)? };
            let opening = Kind::CreateAccount(v1::CreateAccount { recovery_key });
            let commands = [opening].into_iter().chain(visit.genesis.test_network.then(draw)).collect();
            return Ok(Deed { commands, linked: false, next: form.next("/account") });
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
        "draw" => (draw(), "/account"),
        "send" => {
            let (to, amount) = (form.id("account")?, form.amount("amount")?.to_string());
            (Kind::Transfer(v1::Transfer { to, amount, memo: form.text("memo").to_owned(), open: false }), "/account")
        }
        "payout" => {
            let to = if form.text("account").is_empty() { Vec::new() } else { form.id("account")? };
            (Kind::SetPayout(v1::SetPayout { to }), "/account")
        }
        "rent" => {
            // An order for an offer that is gone is done, too, and rents nothing: the next page says so.
            let order = order(form, now_ms)?;
            let next = format!(
                "/account?offer={}&since={}#rents",
                hex::encode(&order.offer),
                now_ms.saturating_sub(RENT_LATELY_MS)
            );
            return Ok(Deed { commands: vec![Kind::PlaceOrder(order)], linked: false, next });
        }
        "cancel-order" => (Kind::CancelOrder(v1::CancelOrder { order: form.id("order")? }), "/account"),
        "end-rent" => (Kind::EndAgreement(v1::EndAgreement { agreement: form.id("agreement")? }), "/account"),
        "stop-job" => (Kind::CancelJob(v1::CancelJob { job: form.id("job")? }), "/jobs"),
        "enrol" => (Kind::EnrolMachine(enrolment(visit, form).await?), "/share"),
        "offer" => {
            let offer = v1::MakeOffer {
                machine: form.id("machine")?,
                price_per_hour: form.amount("price")?.to_string(),
                duration_min_s: 1,
                duration_max_s: seconds(form, "longest")?,
                expires_ms: lapses_ms,
                by_second: true,
                ..Default::default()
            };
            (Kind::MakeOffer(offer), "/share")
        }
        "reprice" => {
            let (offer, price_per_hour) = (form.id("offer")?, form.amount("price")?.to_string());
            (
                Kind::AmendOffer(v1::AmendOffer { offer, price_per_hour, expires_ms: lapses_ms, ..Default::default() }),
                "/share",
            )
        }
        "withdraw" => (Kind::WithdrawOffer(v1::WithdrawOffer { offer: form.id("offer")? }), "/share"),
        "rest" | "resume" => (rest(form, name == "rest")?, "/share"),
        "take-back" => {
            // It rests first, or the next buyer would have it at once.
            let ending = Kind::EndAgreement(v1::EndAgreement { agreement: form.id("agreement")? });
            return Ok(Deed { commands: vec![rest(form, true)?, ending], linked: true, next: form.next("/share") });
        }
        "retire" => (Kind::RevokeMachine(v1::RevokeMachine { machine: form.id("machine")? }), "/share"),
        _ => return Err(Problem::absent("There is no such page.")),
    };
    Ok(Deed { commands: vec![command], linked: false, next: form.next(next) })
}

/// Test money of one draw, minor units.
pub(crate) fn draw(genesis: &v1::Genesis) -> u128 {
    DRAW.min(money::units(&genesis.faucet_daily))
}

/// An order within the limits that its page showed: one offer now, or whichever machine comes first within a day.
fn order(form: &Form, now_ms: u64) -> Result<v1::PlaceOrder> {
    let order = v1::PlaceOrder {
        machines: 1,
        price_limit: form.amount("price")?.to_string(),
        total_limit: form.amount("total")?.to_string(),
        duration_s: seconds(form, "for")?,
        interruptible: !form.text("interruptible").is_empty(),
        query: Capabilities::query(form.text("runs")),
        ..Default::default()
    };
    Ok(match form.text("offer") {
        "" => v1::PlaceOrder { expires_ms: now_ms.saturating_add(DAY_MS), ..order },
        _ => v1::PlaceOrder { offer: form.id("offer")?, immediate: true, ..order },
    })
}

fn seconds(form: &Form, name: &str) -> Result<u64> {
    form.number(name).ok_or_else(|| Problem::wrong("Choose for how long."))
}

fn rest(form: &Form, rests: bool) -> Result<Kind> {
    Ok(Kind::RestMachine(v1::RestMachine { machine: form.id("machine")?, rests }))
}

async fn enrolment(visit: &Visit, form: &Form) -> Result<v1::EnrolMachine> {
    let machine = form.id("machine")?;
    let request = v1::ListKnocksRequest { owner: visit.own_id(), invitation: form.bytes("invitation", 8)? };
    let waiting = ask!(visit.site, SharingClient.list_knocks, request)?.machines;
    let found = waiting.into_iter().find(|waiting| waiting.machine == machine).and_then(|waiting| waiting.enrolment);
    found.ok_or_else(|| Problem::wrong("This machine no longer waits: it is yours already, or its worker has stopped."))
}
