//! Limits whom a member pays. A stolen key could otherwise spend its budget on the thief's own machine.
//!
//! An order gets a condition on the machine's owner, which also binds its replacements and a training's
//! recruits. Naming a pool's operator does not admit the pool's other machines, because anybody may join.

use crate::{
    context::Context,
    ids::AccountId,
    market::query::{
        Query,
        attributes::TextAttribute,
        condition::{Condition, Values},
    },
    outcome::{Detail, Refusal},
    rows::access::MemberNumber,
    state::State,
};

/// Returns the accounts that a member and all its sponsors may pay, or `None` if there is no limit.
pub(crate) fn allowed(state: &State, member: MemberNumber) -> Option<Vec<AccountId>> {
    let mut lists = state.access.chain(member).map(|row| &row.terms.sellers);
    let mut allowed = lists.find(|list| !list.is_empty())?.clone();
    for list in lists.filter(|list| !list.is_empty()) {
        allowed.retain(|seller| list.contains(seller));
    }
    Some(allowed)
}

fn of_actor(state: &State, ctx: &Context, payer: AccountId) -> Option<Vec<AccountId>> {
    allowed(state, ctx.member_of(payer)?)
}

/// Checks that the command's member, if it has one, may pay a seller.
///
/// # Errors
/// Refuses with `seller_not_allowed`.
pub(crate) fn check(
    state: &State,
    ctx: &Context,
    payer: AccountId,
    seller: AccountId,
) -> Result<(), Refusal> {
    if seller == payer || of_actor(state, ctx, payer).is_none_or(|all| all.contains(&seller)) {
        return Ok(());
    }
    Err(Refusal::SellerNotAllowed(Detail::new(format_args!("it would pay account {seller}"))))
}

/// Checks that an existing order can match only sellers that the command's member may pay.
///
/// # Errors
/// Refuses with `seller_not_allowed`.
pub(crate) fn check_query(
    state: &State,
    ctx: &Context,
    payer: AccountId,
    query: &Query,
) -> Result<(), Refusal> {
    if of_actor(state, ctx, payer).is_none_or(|allowed| is_limited(query, &allowed)) {
        return Ok(());
    }
    Err(Refusal::SellerNotAllowed(Detail::new("the order can match other sellers")))
}

/// Adds to a query the condition that the command's member may pay a machine's owner.
///
/// # Errors
/// Refuses with `seller_not_allowed` if no seller is left, and with `bad_query` if the query has no room.
pub(crate) fn restrict(
    state: &State,
    ctx: &Context,
    payer: AccountId,
    query: Query,
) -> Result<Query, Refusal> {
    let allowed = of_actor(state, ctx, payer).filter(|allowed| !is_limited(&query, allowed));
    let Some(allowed) = allowed else { return Ok(query) };
    if allowed.is_empty() {
        let reason = "it has no seller in common with the member that has added it";
        return Err(Refusal::SellerNotAllowed(Detail::new(reason)));
    }
    let owners: Vec<String> = allowed.iter().map(|owner| format!("\"{owner}\"")).collect();
    query.and(&format!("owner in [{}]", owners.join(","))).ok_or_else(|| {
        Refusal::BadQuery(Detail::new("it is too long to add the sellers that this key may pay"))
    })
}

/// Returns whether a query requires the owner to be one of these accounts.
fn is_limited(query: &Query, allowed: &[AccountId]) -> bool {
    let allowed: Vec<String> = allowed.iter().map(AccountId::to_string).collect();
    query.condition().clauses().iter().any(|clause| {
        matches!(clause, Condition::In { values: Values::Texts(TextAttribute::Owner, owners), equal: true }
            if owners.iter().all(|owner| allowed.iter().any(|id| **owner == *id.as_str())))
    })
}
