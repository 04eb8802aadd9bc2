//! An account's statement as people understand it: one line for each rent, job or payment, with what it came to.

use super::{blocks, orders};
use crate::{
    flow::{self, Flow},
    frame::{Page, Section},
    html::{Html, html},
    money,
    parts::{self, card, heading, note, stack, table},
    problem::Result,
    site::ask,
    units,
    visit::{Visit, optional},
    widgets,
};
use matrixai_proto::v1::{self, accounts_client::AccountsClient, jobs_client::JobsClient, market_client::MarketClient};
use std::collections::BTreeMap;

/// Movements that are read at once.
pub(super) const MOVEMENTS: u32 = 1_000;
const LINES_PER_PAGE: usize = 50;

pub(crate) async fn page(visit: &Visit) -> Result<Page> {
    let Some(account) = &visit.account else {
        return Ok(Page::new(
            Section::Account,
            "Statement",
            stack([heading("Statement", &""), widgets::account_first(visit, "see one")]),
        ));
    };
    let request = v1::GetStatementRequest {
        account: account.id.clone(),
        before: visit.query.number("before").unwrap_or(0),
        limit: MOVEMENTS,
    };
    let found = ask!(visit.site, AccountsClient.get_statement, request)?;
    let request = v1::ListOrdersRequest { account: account.id.clone(), all: true };
    let agreements = ask!(visit.site, MarketClient.list_orders, request)?.agreements;
    let (lines, read) = lines(&found.movements, &agreements, LINES_PER_PAGE);
    let shown = &found.movements[..read];
    let more = read < found.movements.len() || read == MOVEMENTS as usize;
    let older = shown
        .last()
        .filter(|_| more)
        .map(|oldest| note(&html("<a href=\"?before={}\">Older</a>", &[&oldest.sequence])));
    let missing = (!more && found.complete_from_index > 0)
        .then(|| note(&"This coordinator may lack older movements; others have them."));
    let content = stack([
        heading("Statement", &summary(shown)),
        card("lines", "Newest first", &list(visit, &lines).await?),
        older.or(missing).unwrap_or_default(),
    ]);
    Ok(Page::new(Section::Account, "Statement", content))
}

/// The newest movements of an account, newest first.
pub(super) async fn newest(visit: &Visit, account: &[u8]) -> Result<Vec<v1::Movement>> {
    let request = v1::GetStatementRequest { account: account.to_vec(), before: 0, limit: MOVEMENTS };
    Ok(ask!(visit.site, AccountsClient.get_statement, request)?.movements)
}

/// What movements come to, and since when.
pub(super) fn summary(movements: &[v1::Movement]) -> Html {
    let Some(oldest) = movements.last() else { return html("Nothing has happened yet.", &[]) };
    let [spent, earned, lost] = [Flow::Spent, Flow::Earned, Flow::Lost].map(|flow| flow.sum(movements));
    html(
        "You spent {} MAI and earned {} MAI since {}.{}",
        &[
            &money::rounded(spent),
            &money::rounded(earned),
            &parts::moment(oldest.now_ms),
            &(lost > 0).then(|| format!(" Wrong results cost you {} MAI.", money::rounded(lost))),
        ],
    )
}

/// What the movements of a line belong to.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Matter<'a> {
    Job(&'a [u8]),
    /// An order with its agreements.
    Rent(&'a [u8]),
    Deposit(&'a [u8]),
    Drilling,
    /// One movement by itself.
    Single(u64),
}

/// Movements of one matter, newest first, with the agreement that they are about if there is one.
#[derive(Debug)]
pub(super) struct Entry<'a> {
    matter: Matter<'a>,
    movements: Vec<&'a v1::Movement>,
    agreement: Option<&'a v1::Agreement>,
}

/// At most so many lines, and how many of the movements they hold.
pub(super) fn lines<'a>(
    movements: &'a [v1::Movement],
    agreements: &'a [v1::Agreement],
    most: usize,
) -> (Vec<Entry<'a>>, usize) {
    let by_id: BTreeMap<&Vec<u8>, &v1::Agreement> =
        agreements.iter().flat_map(|of| [(&of.id, of), (&of.order, of)]).collect();
    let mut lines: Vec<Entry<'_>> = Vec::new();
    for (read, movement) in movements.iter().enumerate() {
        let agreement = by_id.get(&movement.agreement).or_else(|| by_id.get(&movement.order)).copied();
        let matter = match (movement.cause.as_str(), agreement) {
            _ if !movement.job.is_empty() => Matter::Job(&movement.job),
            ("stake" | "slash", _) => Matter::Deposit(&movement.machine),
            (_, Some(agreement)) => Matter::Rent(&agreement.order),
            _ if !movement.order.is_empty() => Matter::Rent(&movement.order),
            _ if !movement.agreement.is_empty() => Matter::Rent(&movement.agreement),
            ("reward", _) => Matter::Drilling,
            _ if !movement.machine.is_empty() => Matter::Deposit(&movement.machine),
            _ => Matter::Single(movement.sequence),
        };
        match lines.iter().position(|line| line.matter == matter) {
            Some(at) => lines[at].movements.push(movement),
            None if lines.len() == most => return (lines, read),
            None => lines.push(Entry { matter, movements: vec![movement], agreement }),
        }
    }
    (lines, movements.len())
}

/// The table of some lines.
pub(super) async fn list(visit: &Visit, lines: &[Entry<'_>]) -> Result<Html> {
    let mut rows = Html::default();
    for line in lines {
        let Some(newest) = line.movements.first() else { continue };
        rows.push(html(
            "<tr><th scope=\"row\">{}</th><td>{}</td><td>{}</td></tr>",
            &[&matter(visit, line, newest).await?, &outcome(&line.movements), &parts::moment(newest.now_ms)],
        ));
    }
    Ok(table("Statement", &[("What", false), ("Money", false), ("When", false)], &rows, ""))
}

/// What a rent is paid for.
pub(super) fn terms(of: &v1::Agreement) -> String {
    let least = if of.by_second && of.closed == "buyer" && of.online_ms < 60_000 { ", paid as a minute" } else { "" };
    format!("{} at {} an hour{least}", units::duration(of.online_ms), units::mai(&of.price_per_hour))
}

async fn matter(visit: &Visit, line: &Entry<'_>, newest: &v1::Movement) -> Result<Html> {
    let under = |what: Html, why: String| html("{}<div class=\"quiet small\">{}</div>", &[&what, &why]);
    let ended = |of: &v1::Agreement| {
        let why = orders::cut_short(of, visit.is_own(&of.buyer));
        why.map(|why| html("<div class=\"small\">{}</div>", &[&why])).unwrap_or_default()
    };
    Ok(match (&line.matter, line.agreement) {
        (Matter::Job(id), _) => {
            let job = optional(ask!(visit.site, JobsClient.get_job, v1::GetJobRequest { job: id.to_vec() }))?
                .unwrap_or_default();
            let link = html("<a href=\"/jobs/{}\">{}</a>", &[&hex::encode(id), &parts::job_name(&job)]);
            let own = visit.is_own(&job.owner);
            let shares = job.shares.iter().filter(|share| own || visit.is_own(&share.account));
            let shares = shares.map(|share| {
                format!("{} at {} an hour", units::duration(share.billed_ms), units::mai(&share.price_per_hour))
            });
            under(
                html("{} {}", &[&if own { "Your job" } else { "Work for the job" }, &link]),
                shares.take(4).collect::<Vec<_>>().join("; "),
            )
        }
        (Matter::Rent(order), Some(of)) if visit.is_own(&of.buyer) => {
            let job = optional(ask!(visit.site, JobsClient.get_job, v1::GetJobRequest { job: order.to_vec() }))?;
            let job = job.map(|job| {
                html(" for your job <a href=\"/jobs/{}\">{}</a>", &[&hex::encode(order), &parts::job_name(&job)])
            });
            stack([
                under(html("Rent of machine {}{}", &[&parts::machine_link(&of.machine), &job]), terms(of)),
                ended(of),
            ])
        }
        (Matter::Rent(_), Some(of)) => stack([
            under(
                html(
                    "Your machine {}, rented by {}",
                    &[&parts::machine_link(&of.machine), &parts::account_link(&of.buyer)],
                ),
                terms(of),
            ),
            ended(of),
        ]),
        (Matter::Rent(_), None) => html("An order for a machine", &[]),
        (Matter::Deposit(machine), _) => {
            under(html("Deposit of machine {}", &[&parts::machine_link(machine)]), deposits(visit, machine).await?)
        }
        (Matter::Drilling, _) => html("Rewards for verified tests and blocks", &[]),
        (Matter::Single(_), _) => match newest.cause.as_str() {
            "faucet" => html("Test money", &[]),
            "transfer" => {
                let way = if flow::changes(newest)[0] < 0 { "to" } else { "from" };
                under(html("Payment {} {}", &[&way, &parts::account_link(&newest.counterparty)]), newest.memo.clone())
            }
            cause => under(
                html("{}", &[&crate::problem::sentence(&cause.replace('_', " ")).trim_end_matches('.')]),
                newest.memo.clone(),
            ),
        },
    })
}

/// A machine can have two deposits, and their movements look alike: one for its offer, and its first reward for writing a block.
async fn deposits(visit: &Visit, machine: &[u8]) -> Result<String> {
    let for_blocks = blocks::weight_of(visit, machine).await?.map_or(0, |weight| money::units(&weight.deposit));
    if for_blocks == 0 {
        return Ok(String::new());
    }
    let request = v1::ExplainMachineRequest { machine: machine.to_vec() };
    let found = optional(ask!(visit.site, MarketClient.explain_machine, request))?.and_then(|found| found.machine);
    Ok(format!(
        "now {} for its offer, and {} MAI, its first reward as a block writer, for writing blocks",
        units::mai(&found.map_or_else(|| "0".to_owned(), |machine| machine.stake)),
        money::rounded(for_blocks)
    ))
}

/// What came of a matter, in words.
fn outcome(movements: &[&v1::Movement]) -> String {
    let sum = |flow: Flow| flow.sum(movements.iter().copied());
    let held: i128 = movements.iter().map(|movement| flow::changes(movement)[1]).sum();
    let fees = Flow::Spent.sum(movements.iter().copied().filter(|movement| movement.cause == "fee"));
    let still = if sum(Flow::Earned) > 0 { " MAI of that are not paid out yet" } else { " MAI are set aside" };
    let said = [
        ("you spent ", sum(Flow::Spent), " MAI"),
        ("", fees, " MAI of that are fees"),
        ("you earned ", sum(Flow::Earned), " MAI"),
        ("you received ", sum(Flow::Received), " MAI"),
        ("you lost ", sum(Flow::Lost), " MAI for a wrong result"),
        ("", sum(Flow::CameBack), " MAI came back"),
        ("", held.max(0).unsigned_abs(), still),
        ("", if sum(Flow::Earned) > 0 { 0 } else { sum(Flow::PaidOut) }, " MAI were paid out"),
    ];
    let said = said
        .iter()
        .filter(|(_, units, _)| *units > 0)
        .map(|(before, units, after)| format!("{before}{}{after}", money::rounded(*units)));
    crate::problem::sentence(&said.collect::<Vec<_>>().join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_order_and_its_agreement_are_one_line() {
        let moved = |cause: &str, balance: i64, held: i64| v1::Movement {
            cause: cause.to_owned(),
            balance_change: (balance * 10_000_000).to_string(),
            held_change: (held * 10_000_000).to_string(),
            ..Default::default()
        };
        let of_rent = |movement| v1::Movement { agreement: vec![2], ..movement };
        let movements = [
            of_rent(moved("refund", 159, -159)),
            of_rent(moved("fee", 0, -1)),
            of_rent(moved("earn", 0, -140)),
            v1::Movement { order: vec![1], ..moved("hold", -300, 300) },
            moved("faucet", 900, 0),
        ];
        let agreements = [v1::Agreement { id: vec![2], order: vec![1], ..Default::default() }];
        let (all, read) = lines(&movements, &agreements, 5);
        let said: Vec<String> = all.iter().map(|line| outcome(&line.movements)).collect();
        assert_eq!(
            said,
            ["You spent 1.41 MAI; 0.01 MAI of that are fees; 1.59 MAI came back.", "You received 9.00 MAI."]
        );
        assert_eq!((read, lines(&movements, &agreements, 1).1), (5, 4));
    }
}
