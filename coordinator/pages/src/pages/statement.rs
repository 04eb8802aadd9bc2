//! An account's statement, with its movements grouped into one line per rental, job or payment.

use super::{blocks, orders};
use crate::{
    components::{self, card, heading, note, stack, table},
    flow::{self, Flow},
    html::{Html, html},
    layout::{Page, Section},
    problem::Result,
    request_context::{RequestContext, optional},
    site::ask,
    units, widgets,
};
use matrixai_proto::v1::{
    self, accounts_client::AccountsClient, jobs_client::JobsClient, market_client::MarketClient,
};
use matrixai_protocol::money;
use std::collections::BTreeMap;

/// The number of money movements that are fetched per request for an account statement.
pub(super) const MOVEMENTS: u32 = 1_000;
const LINES_PER_PAGE: usize = 50;

pub(crate) async fn page(context: &RequestContext) -> Result<Page> {
    let Some(account) = &context.account else {
        return Ok(Page::new(
            Section::Account,
            "Statement",
            stack([
                heading("Statement", &""),
                widgets::sign_up_prompt(context, "see your statement"),
            ]),
        ));
    };
    let request = v1::GetStatementRequest {
        account: account.id.clone(),
        before: context.query.number("before").unwrap_or(0),
        limit: MOVEMENTS,
    };
    let found = ask!(context.site, AccountsClient.get_statement, request)?;
    let request =
        v1::ListOrdersRequest { account: account.id.clone(), all: true, ..Default::default() };
    let agreements = ask!(context.site, MarketClient.list_orders, request)?.agreements;
    let (lines, read) = lines(&found.movements, &agreements, LINES_PER_PAGE);
    let shown = &found.movements[..read];
    let more = read < found.movements.len() || read == MOVEMENTS as usize;
    let older = shown
        .last()
        .filter(|_| more)
        .map(|oldest| note(&html("<a href=\"?before={}\">Older</a>", &[&oldest.sequence])));
    let missing = (!more && found.complete_from_index > 0).then(|| {
        note(&"This coordinator may not have older transactions. Other coordinators have them.")
    });
    let content = stack([
        heading("Statement", &summary(shown)),
        card("lines", "Newest first", &list(context, &lines).await?),
        older.or(missing).unwrap_or_default(),
    ]);
    Ok(Page::new(Section::Account, "Statement", content))
}

/// Fetches an account's latest money movements, newest first.
pub(super) async fn newest(context: &RequestContext, account: &[u8]) -> Result<Vec<v1::Movement>> {
    let request =
        v1::GetStatementRequest { account: account.to_vec(), before: 0, limit: MOVEMENTS };
    Ok(ask!(context.site, AccountsClient.get_statement, request)?.movements)
}

/// Summarises the totals spent, earned and lost since the oldest of these movements.
pub(super) fn summary(movements: &[v1::Movement]) -> Html {
    let Some(oldest) = movements.last() else { return html("There are no transactions yet.", &[]) };
    let [spent, earned, lost] =
        [Flow::Spent, Flow::Earned, Flow::Lost].map(|flow| flow.sum(movements));
    html(
        "You spent {} MAI and earned {} MAI since {}.{}",
        &[
            &money::rounded(spent),
            &money::rounded(earned),
            &components::timestamp(oldest.now_ms),
            &(lost > 0).then(|| {
                format!(" Wrong results and lost disputes cost you {} MAI.", money::rounded(lost))
            }),
        ],
    )
}

/// The subject, such as a rental or a job, by which money movements are grouped into one line of an
/// account statement.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Subject<'a> {
    Job(&'a [u8]),
    /// The statement line covers an order for machines together with its rental agreements.
    Rental(&'a [u8]),
    Deposit(&'a [u8]),
    Drilling,
    /// The statement line covers the fees that a pool's member has paid or its operator has earned.
    PoolFees,
    /// The statement line covers a seller's royalties from one job.
    Royalties(&'a [u8]),
    /// The statement line covers the bonds and costs of the disputes in one job.
    Disputes(&'a [u8]),
    /// The statement line covers a single money movement that belongs to no group.
    Single(u64),
}

/// One statement line: the movements of one subject, newest first, and their agreement if there is
/// one.
#[derive(Debug)]
pub(super) struct StatementEntry<'a> {
    subject: Subject<'a>,
    movements: Vec<&'a v1::Movement>,
    agreement: Option<&'a v1::Agreement>,
}

/// Groups movements into at most `max` lines. Also returns the number of movements consumed.
pub(super) fn lines<'a>(
    movements: &'a [v1::Movement],
    agreements: &'a [v1::Agreement],
    max: usize,
) -> (Vec<StatementEntry<'a>>, usize) {
    let by_id: BTreeMap<&Vec<u8>, &v1::Agreement> =
        agreements.iter().flat_map(|of| [(&of.id, of), (&of.order, of)]).collect();
    let mut lines: Vec<StatementEntry<'_>> = Vec::new();
    for (read, movement) in movements.iter().enumerate() {
        let agreement =
            by_id.get(&movement.agreement).or_else(|| by_id.get(&movement.order)).copied();
        let subject = match (movement.cause.as_str(), agreement) {
            ("pool_fee", _) => Subject::PoolFees,
            ("royalty", _)
                if !movement.job.is_empty()
                    && matches!(Flow::of(movement), Flow::Earned | Flow::PaidOut) =>
            {
                Subject::Royalties(&movement.job)
            }
            // The repayment of a debt names no job.
            ("dispute_cost", _) if movement.job.is_empty() => Subject::Single(movement.sequence),
            ("bond" | "dispute_cost" | "pay_restored", _) => Subject::Disputes(&movement.job),
            _ if !movement.job.is_empty() => Subject::Job(&movement.job),
            ("stake" | "slash", _) => Subject::Deposit(&movement.machine),
            (_, Some(agreement)) => Subject::Rental(&agreement.order),
            _ if !movement.order.is_empty() => Subject::Rental(&movement.order),
            _ if !movement.agreement.is_empty() => Subject::Rental(&movement.agreement),
            ("reward", _) => Subject::Drilling,
            _ if !movement.machine.is_empty() => Subject::Deposit(&movement.machine),
            _ => Subject::Single(movement.sequence),
        };
        match lines.iter().position(|line| line.subject == subject) {
            Some(at) => lines[at].movements.push(movement),
            None if lines.len() == max => return (lines, read),
            None => lines.push(StatementEntry { subject, movements: vec![movement], agreement }),
        }
    }
    (lines, movements.len())
}

/// Renders the lines of an account statement as a table.
pub(super) async fn list(context: &RequestContext, lines: &[StatementEntry<'_>]) -> Result<Html> {
    let mut rows = Html::default();
    for line in lines {
        let Some(newest) = line.movements.first() else { continue };
        rows.push(html(
            "<tr><th scope=\"row\">{}</th><td>{}</td><td>{}</td></tr>",
            &[
                &subject(context, line, newest).await?,
                &outcome(&line.movements),
                &components::timestamp(newest.now_ms),
            ],
        ));
    }
    Ok(table("Statement", &[("Description", false), ("Amount", false), ("Time", false)], &rows, ""))
}

/// Describes a rental's billed time and price.
pub(super) fn terms(of: &v1::Agreement) -> String {
    // A rental that is paid by fuel, or whose results were rejected, has no minimum.
    let has_minimum =
        of.by_second && money::units(&of.earned) >= money::units(&of.price_per_hour) / 60;
    let minimum_note = if has_minimum && of.closed == "buyer" && of.online_ms < 60_000 {
        ", billed as one minute"
    } else {
        ""
    };
    format!(
        "{} at {} per hour{minimum_note}",
        units::duration(of.online_ms),
        units::mai(&of.price_per_hour)
    )
}

async fn subject(
    context: &RequestContext,
    line: &StatementEntry<'_>,
    newest: &v1::Movement,
) -> Result<Html> {
    let with_detail = |title: Html, reason: String| {
        html("{}<div class=\"quiet small\">{}</div>", &[&title, &reason])
    };
    let ended = |of: &v1::Agreement| {
        let reason = orders::early_end_notice(of, context.is_own(&of.buyer));
        reason.map(|reason| html("<div class=\"small\">{}</div>", &[&reason])).unwrap_or_default()
    };
    Ok(match (&line.subject, line.agreement) {
        (Subject::Job(id) | Subject::Royalties(id), _) => {
            let job = optional(ask!(
                context.site,
                JobsClient.get_job,
                v1::GetJobRequest { job: id.to_vec(), claim: None }
            ))?
            .unwrap_or_default();
            let link = html(
                "<a href=\"/jobs/{}\">{}</a>",
                &[&hex::encode(id), &components::job_name(&job)],
            );
            let own = context.is_own(&job.owner);
            let shares = job.shares.iter().filter(|share| own || context.is_own(&share.account));
            let shares = shares.map(|share| {
                format!(
                    "{} at {} per hour",
                    units::duration(share.billed_ms),
                    units::mai(&share.price_per_hour)
                )
            });
            let has_royalties = line.movements.iter().any(|movement| movement.cause == "royalty");
            let title = match line.subject {
                Subject::Royalties(_) => "Royalties from the job",
                _ if own && has_royalties => "Royalties for your job",
                _ if own => "Your job",
                _ => "Work for the job",
            };
            with_detail(
                html("{} {}", &[&title, &link]),
                shares.take(4).collect::<Vec<_>>().join("; "),
            )
        }
        (Subject::Rental(order), Some(of)) if context.is_own(&of.buyer) => {
            let job = optional(ask!(
                context.site,
                JobsClient.get_job,
                v1::GetJobRequest { job: order.to_vec(), claim: None }
            ))?;
            let job = job.map(|job| {
                html(
                    " for your job <a href=\"/jobs/{}\">{}</a>",
                    &[&hex::encode(order), &components::job_name(&job)],
                )
            });
            stack([
                with_detail(
                    html("Rental of machine {}{}", &[&components::machine_link(&of.machine), &job]),
                    terms(of),
                ),
                ended(of),
            ])
        }
        (Subject::Rental(_), Some(of)) => stack([
            with_detail(
                html(
                    "Your machine {}, rented by {}",
                    &[&components::machine_link(&of.machine), &components::account_link(&of.buyer)],
                ),
                terms(of),
            ),
            ended(of),
        ]),
        (Subject::Rental(_), None) => html("An order for a machine", &[]),
        (Subject::Deposit(machine), _) => with_detail(
            html("Deposit of machine {}", &[&components::machine_link(machine)]),
            deposits(context, machine).await?,
        ),
        (Subject::Disputes(job), _) => with_detail(
            html("Disputes in job {}", &[&components::job_link(job)]),
            "A bond is reserved until the verdict, and the loser pays for the winner's repeated \
             work."
                .to_owned(),
        ),
        (Subject::PoolFees, _) => html("Pool fees", &[]),
        (Subject::Drilling, _) => html("Rewards for benchmarks and blocks", &[]),
        (Subject::Single(_), _) => match newest.cause.as_str() {
            "faucet" => html("Test money", &[]),
            "pay_in" => with_reference("Pay-in", &newest.memo),
            "withdrawal" => with_reference("Withdrawal", &newest.memo),
            "withdrawal_refund" => with_reference("Refund of a voided withdrawal", &newest.memo),
            "withdrawal_hold" => {
                with_reference("Hold for a withdrawal that the ledger lacks", &newest.memo)
            }
            "transfer" => {
                let way = if flow::changes(newest)[0] < 0 { "to" } else { "from" };
                with_detail(
                    html("Payment {} {}", &[&way, &components::account_link(&newest.counterparty)]),
                    newest.memo.clone(),
                )
            }
            cause => with_detail(
                html(
                    "{}",
                    &[&crate::problem::sentence(&cause.replace('_', " ")).trim_end_matches('.')],
                ),
                newest.memo.clone(),
            ),
        },
    })
}

/// Renders a title above the hashes and addresses that identify a movement on the chain.
fn with_reference(title: &str, reference: &str) -> Html {
    html("{}<div class=\"quiet id\">{}</div>", &[&title, &reference])
}

/// Describes a machine's two deposits, whose movements look alike: one for its offer, and its first
/// reward for writing a block.
async fn deposits(context: &RequestContext, machine: &[u8]) -> Result<String> {
    let for_blocks = blocks::weight_of(context, machine)
        .await?
        .map_or(0, |weight| money::units(&weight.deposit));
    if for_blocks == 0 {
        return Ok(String::new());
    }
    let request = v1::ExplainMachineRequest { machine: machine.to_vec() };
    let found = optional(ask!(context.site, MarketClient.explain_machine, request))?
        .and_then(|found| found.machine);
    Ok(format!(
        "currently {} for its offer, and {} MAI (its first block reward) for writing blocks",
        units::mai(&found.map_or_else(|| "0".to_owned(), |machine| machine.stake)),
        money::rounded(for_blocks)
    ))
}

/// Describes the net result of the money movements in one line of an account statement.
fn outcome(movements: &[&v1::Movement]) -> String {
    let sum = |flow: Flow| flow.sum(movements.iter().copied());
    let held: i128 = movements.iter().map(|movement| flow::changes(movement)[1]).sum();
    let fees =
        Flow::Spent.sum(movements.iter().copied().filter(|movement| movement.cause == "fee"));
    let still =
        if sum(Flow::Earned) > 0 { " MAI of that not paid out yet" } else { " MAI reserved" };
    let is_dispute = movements.iter().any(|movement| movement.cause == "dispute_cost");
    let loss = if is_dispute { " MAI in a dispute" } else { " MAI for a wrong result" };
    let phrases = [
        ("you spent ", sum(Flow::Spent), " MAI"),
        ("", fees, " MAI of that in fees"),
        ("you earned ", sum(Flow::Earned), " MAI"),
        ("you received ", sum(Flow::Received), " MAI"),
        ("you withdrew ", sum(Flow::Withdrawn), " MAI"),
        ("you lost ", sum(Flow::Lost), loss),
        ("", sum(Flow::Refunded), " MAI refunded"),
        ("", held.max(0).unsigned_abs(), still),
        ("", if sum(Flow::Earned) > 0 { 0 } else { sum(Flow::PaidOut) }, " MAI paid out"),
    ];
    let phrases = phrases
        .iter()
        .filter(|(_, units, _)| *units > 0)
        .map(|(before, units, after)| format!("{before}{}{after}", money::rounded(*units)));
    crate::problem::sentence(&phrases.collect::<Vec<_>>().join("; "))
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
        let phrases: Vec<String> = all.iter().map(|line| outcome(&line.movements)).collect();
        assert_eq!(
            phrases,
            [
                "You spent 1.41 MAI; 0.01 MAI of that in fees; 1.59 MAI refunded.",
                "You received 9.00 MAI."
            ]
        );
        assert_eq!((read, lines(&movements, &agreements, 1).1), (5, 4));
    }
}
