//! The invariants of members and of what is attributed to them.

use super::tables::{CHAIN_MAX, Reservation};
use crate::{
    ids::{AccountId, AgreementId, OrderId, VolumeId},
    invariants::ensure,
    rows::{
        access::{MemberRow, OWN_KEY},
        accounts::KeyOwner,
    },
    state::State,
};
use std::collections::BTreeMap;

/// Checks that members are indexed and counted, that each chain of sponsors ends at its account's own key,
/// and that no attribution or reservation outlasts its subject.
pub(crate) fn check(state: &State) -> Result<(), String> {
    let access = &state.access;
    let mut counts = BTreeMap::<AccountId, u32>::new();
    for row @ MemberRow { number, account, name, .. } in access.all_members() {
        let count = counts.entry(*account).or_default();
        *count = count.saturating_add(1);
        let owner = KeyOwner::Delegate(*account, *number);
        let chain: Vec<_> = access.chain(*number).collect();
        let is_sound = access.names.get(&(*account, name.clone())) == Some(number)
            && row.keys.iter().all(|key| state.accounts.keys().get(&key.key) == Some(&owner))
            && chain.len() <= CHAIN_MAX
            && chain.iter().all(|of| of.account == *account)
            && chain.iter().skip(1).all(|of| of.has_sponsored)
            && chain.last().is_some_and(|of| of.sponsor == OWN_KEY);
        ensure(is_sound, || format!("member {number} lacks its name, a key or a sponsor"))?;
    }
    let teams = access.teams.iter().map(|(account, count)| (*account, *count));
    ensure(access.names.len() == access.members.len() && teams.eq(counts), || {
        "the teams miscount their members".to_owned()
    })?;
    let is_waiting = |id: [u8; 20]| state.market.orders().contains(&OrderId(id));
    for (id, _) in access.others.iter() {
        let exists = is_waiting(*id)
            || state.agreement(AgreementId(*id)).is_some()
            || state.volume(VolumeId(*id)).is_some();
        ensure(exists, || format!("{} is attributed but absent", OrderId(*id)))?;
    }
    access.refundable.iter().try_for_each(|(reservation, _)| {
        let is_open = match *reservation {
            Reservation::Job(job) => state.hold(job).is_some_and(|hold| hold.open),
            Reservation::Rental(id) => {
                is_waiting(id)
                    || state.agreement(AgreementId(id)).is_some_and(|row| row.closed.is_none())
            }
        };
        ensure(is_open, || format!("{reservation:?} is refundable but closed"))
    })
}
