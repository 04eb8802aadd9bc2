//! The royalties of jobs that use listings.
//!
//! The command that submits a job reserves its rent and its largest possible royalties together, or
//! is refused. The royalties are paid once no report can be added or rejected any more, for exactly
//! the reports that remain. A backed network then locks them for the dispute window, in which a rejection
//! still refunds them.
//!
//! A job that serves a model cannot know its tokens in advance. It starts with an allowance of zero,
//! which its owner raises as it goes.

use crate::{
    access::{sellers, spending},
    command::arrays::{BlocksDone, SubmitArray},
    context::Context,
    earning::locked,
    effect::Cause,
    ids::{AccountId, JobId, ListingId, MachineId},
    ledger::job_holds,
    limits,
    money::Money,
    outcome::{Detail, Outcome, Refusal},
    rows::{
        catalog::{Delivery, ListingKind, ListingRow, RoyaltyRow},
        ledger::{LockedPayment, PaidWork},
        verification::CheckVerdict,
    },
    state::State,
};
use matrixai_proto::catalog::MeterId;
use matrixai_protocol::array::Work;

/// A use of listings that their terms allow, and the amount to reserve for it.
#[derive(Debug)]
pub(crate) struct RoyaltyQuote {
    row: RoyaltyRow,
    amount: Money,
}

/// Returns a listing, and refuses one that is unknown or withdrawn.
pub(super) fn on_sale(state: &State, id: ListingId) -> Result<&ListingRow, Refusal> {
    let row = state.catalog_entry(id).ok_or(Refusal::UnknownListing)?;
    if row.withdrawn_ms.is_some() { Err(Refusal::ListingWithdrawn) } else { Ok(row) }
}

/// Prices the listings of a submitted job, if it has any. The checks are, in order: they are on
/// sale, their terms allow the job, and the account can pay for them and for the job's order.
pub(crate) fn quote(
    state: &State,
    ctx: &Context,
    buyer: AccountId,
    cmd: &SubmitArray,
) -> Result<Option<RoyaltyQuote>, Refusal> {
    let Some(requested) = &cmd.listings else { return Ok(None) };
    let listings: Vec<&ListingRow> =
        requested.listings.iter().map(|id| on_sale(state, *id)).collect::<Result<_, _>>()?;
    let units_max = check_terms(&listings, cmd, requested.tokens_max)
        .map_err(|reason| Refusal::ListingTerms(Detail::new(reason)))?;
    listings.iter().try_for_each(|row| sellers::check(state, ctx, buyer, row.owner))?;
    let fee_bp = state.administration.policy().fee_bp;
    let rent = cmd.rent.as_ref().map_or(Money::ZERO, |order| order.total_limit);
    let amount = total_with_fee(listings.into_iter(), units_max, fee_bp)
        .filter(|amount| *amount <= limits::spendable(state, buyer).saturating_sub(rent))
        .ok_or(Refusal::InsufficientFunds)?;
    spending::check(state, ctx, buyer, amount.checked_add(rent).unwrap_or(Money::MAX))?;
    let row = RoyaltyRow { listings: requested.listings.clone(), units_max, tokens: 0, fee_bp };
    Ok(Some(RoyaltyQuote { row, amount }))
}

/// Reserves the royalties of a job that has just been created.
pub(crate) fn reserve(
    state: &mut State,
    ctx: &mut Context,
    buyer: AccountId,
    job: JobId,
    quote: RoyaltyQuote,
) {
    job_holds::hold_for_job(state, ctx, buyer, job, quote.amount)
        .expect("only the job's order has reserved money since the quote");
    state.catalog.royalties.insert(job, quote.row);
}

/// Raises a serving job's allowance and its hold. The refusals are, in order: the job is unknown,
/// belongs to another account, is closed, serves no listed model or has another meter; the listing
/// is withdrawn; the account cannot pay.
pub(super) fn raise_allowance(
    state: &mut State,
    ctx: &mut Context,
    signer: AccountId,
    (job, meter): (JobId, MeterId),
    (allowance, delivered): (u64, Option<u64>),
) -> Result<Outcome, Refusal> {
    let forbidden = |reason| Err(Refusal::ListingTerms(Detail::new(reason)));
    let array = state.arrays.get(&job).ok_or(Refusal::UnknownJob)?;
    if array.owner != signer {
        return Err(Refusal::NotYourJob);
    }
    if array.state.closed() {
        return Err(Refusal::JobClosed);
    }
    let Some(row) = state.royalties(job).filter(|_| state.is_serving(job)).cloned() else {
        return forbidden("the job does not serve a model that is sold by use");
    };
    if state.meter(job).is_some_and(|first| first != meter) {
        return forbidden("the job's allowance belongs to an earlier run of its task");
    }
    let earlier = state.catalog.deliveries.get(&job).copied().unwrap_or_default();
    let delivery =
        delivered.map(|tokens| Delivery { tokens: tokens.max(earlier.tokens), ..earlier });
    if allowance <= row.units_max {
        delivery.map(|delivery| state.catalog.deliveries.insert(job, delivery));
        return Ok(Outcome::DONE);
    }
    // A server has no end, so it would otherwise outlast a withdrawal forever.
    row.listings.iter().try_for_each(|id| on_sale(state, *id).map(drop))?;
    state.listings_of(job).try_for_each(|row| sellers::check(state, ctx, signer, row.owner))?;
    let held = total_with_fee(state.listings_of(job), allowance, row.fee_bp);
    job_holds::raise(state, ctx, job, held.ok_or(Refusal::InsufficientFunds)?)?;
    state.catalog.meters.insert(job, meter);
    delivery.map(|delivery| {
        state.catalog.deliveries.insert(job, Delivery { is_host_lost: false, ..delivery })
    });
    state.catalog.royalties.insert(job, RoyaltyRow { units_max: allowance, ..row });
    Ok(Outcome::DONE)
}

/// Bills the tokens of a new report.
pub(crate) fn on_reported(state: &mut State, machine: MachineId, report: &BlocksDone) {
    if report.tokens > 0
        && let Some(row) = state.catalog.royalties.get_mut(&report.job)
    {
        row.tokens = row.tokens.saturating_add(report.tokens.into());
        state.catalog.tokens.insert((report.job, report.first), report.tokens);
        if !state.is_serving(report.job) {
            let key = (report.job, machine, report.first, report.root);
            let earlier = state.catalog.claimed.get(&key).copied().unwrap_or(0);
            state.catalog.claimed.insert(key, earlier.max(report.tokens));
        }
    }
}

/// Notes that a machine has gone offline or crashed while it held a lease of a job.
pub(crate) fn on_host_lost(state: &mut State, job: JobId) {
    if let Some(delivery) = state.catalog.deliveries.get_mut(&job) {
        delivery.is_host_lost = true;
    }
}

/// Returns whether a job has royalties, and has paid them.
pub(crate) fn are_settled(state: &State, job: JobId) -> bool {
    state.royalties(job).is_some() && !are_reserved(state, job)
}

/// Stops billing the tokens of a report that is rejected or replaced.
pub(crate) fn on_report_removed(state: &mut State, job: JobId, first: u32) {
    if let Some(tokens) = state.catalog.tokens.remove(&(job, first))
        && let Some(row) = state.catalog.royalties.get_mut(&job)
    {
        row.tokens = row.tokens.saturating_sub(tokens.into());
    }
}

/// Returns whether a job has royalties that are not settled yet.
pub(crate) fn are_reserved(state: &State, job: JobId) -> bool {
    state.royalties(job).is_some() && state.hold(job).is_some_and(|hold| hold.open)
}

/// Pays the sellers and the fee of a job whose reports are final, and refunds the rest.
pub(crate) fn settle(state: &mut State, ctx: &mut Context, job: JobId) {
    let Some(&RoyaltyRow { fee_bp, .. }) = state.royalties(job) else { return };
    let units = state.billed_units(job);
    // A streamed answer can still be sampled later, and its verdict must not change the bill.
    if state.is_serving(job)
        && let Some(row) = state.catalog.royalties.get_mut(&job)
    {
        row.units_max = units;
    }
    let fee = total(state.listings_of(job), units).and_then(|total| total.fee_paid(fee_bp));
    let owed = state.listings_of(job).map(|row| LockedPayment {
        owner: row.owner,
        work: PaidWork::Royalty(row.id),
        amount: royalty(row, units).unwrap_or_default(),
    });
    for payment in owed.collect::<Vec<_>>() {
        if state.is_backed() {
            locked::lock(state, ctx, job, payment);
        } else {
            job_holds::pay_from_hold(
                state,
                ctx,
                job,
                payment.owner,
                payment.amount,
                Cause::Royalty,
            );
        }
    }
    job_holds::fee_from_hold(state, ctx, job, fee.unwrap_or_default());
    job_holds::refund(state, ctx, job);
}

/// Refunds the locked royalties that a machine's rejection would have saved the buyer before the
/// settlement. In a batch these are the royalties on the machine's tokens. A serving job has none left
/// once any of its answers is rejected.
pub(crate) fn on_rejected(state: &mut State, ctx: &mut Context, job: JobId, machine: MachineId) {
    if state.earnings.locked_in(job).is_empty() {
        return;
    }
    let units = if state.is_serving(job) {
        let mut verdicts = state.answer_checks(job).filter_map(|check| check.verdict);
        if verdicts.any(|of| of == CheckVerdict::Rejected) { state.billed_units(job) } else { 0 }
    } else {
        let own = state.array_reports(job, 0).filter(|(_, report)| report.machine == machine);
        let tokens = own.filter_map(|(first, _)| state.catalog.tokens.get(&(job, first)));
        tokens.copied().fold(0, u64::saturating_add)
    };
    let units = units.min(state.billed_units(job));
    let refunds: Vec<_> = state.listings_of(job).map(|row| (row.id, royalty(row, units))).collect();
    for (listing, amount) in refunds {
        locked::refund_royalty(state, ctx, (job, listing), amount.unwrap_or_default());
    }
}

/// Returns the sum of the listings' royalties, or `None` on overflow.
pub(super) fn total<'a>(
    mut listings: impl Iterator<Item = &'a ListingRow>,
    units: u64,
) -> Option<Money> {
    listings.try_fold(Money::ZERO, |sum, row| sum.checked_add(royalty(row, units)?))
}

fn total_with_fee<'a>(
    listings: impl Iterator<Item = &'a ListingRow>,
    units: u64,
    fee_bp: u32,
) -> Option<Money> {
    total(listings, units).and_then(|total| total.checked_add(total.fee_held(fee_bp)?))
}

fn royalty(row: &ListingRow, units: u64) -> Option<Money> {
    row.terms.kind.royalty(row.terms.price, units)
}

/// Checks that no code of the buyer can read the listings, and returns the most tokens or tasks for
/// which the job can be billed.
fn check_terms(
    listings: &[&ListingRow],
    cmd: &SubmitArray,
    tokens_max: u64,
) -> Result<u64, &'static str> {
    let (first, others) = listings.split_first().ok_or("the job names no listing")?;
    if listings.iter().any(|row| row.terms.hosts.is_none()) {
        return Err("a listing that is sold for download is bought once, and then used as a file");
    }
    if !others.iter().all(|data| data.terms.applications.contains(&first.id)) {
        return Err("a data set can be given only to the applications that it names");
    }
    match first.terms.kind {
        ListingKind::Model if cmd.program.work == Work::Inference && tokens_max > 0 => {
            Ok(tokens_max)
        }
        ListingKind::Model if cmd.program.work == Work::Serving && tokens_max == 0 => Ok(0),
        ListingKind::Model => Err(
            "a model can be used only by a batch with a limit on its tokens, or by a serving job \
             that starts without an allowance",
        ),
        ListingKind::Application if cmd.program.work == Work::Wasm => Ok(cmd.spec.tasks),
        ListingKind::Application => Err("an application runs only in the virtual machine"),
        ListingKind::Data => Err("a data set can be given only to the applications that it names"),
    }
}
