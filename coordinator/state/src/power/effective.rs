//! Effective power: a decaying average of each machine's hourly credit (protocol.md §4.2; the
//! formulas are in the `protocol` crate).
//!
//! Each row has one open hour, whose credit counts once that hour is closed. Elapsed hours are
//! closed lazily by the next update of the row, or at the latest by its hourly timer. Queries and
//! listings therefore read a stored value, and a log entry does bounded work however many machines
//! there are. The timers are spread over the hour by machine id. A row that has fully decayed has
//! no timer.
//!
//! A rented machine cannot drill as much as it otherwise could, so its averages do not decay in an
//! hour of which at least half was rented.

use crate::{
    context::Context,
    ids::MachineId,
    market::index_sync,
    rows::{
        power::{CurrentHour, DailyPower, EffectivePower, PowerRow},
        time::Timer,
    },
    state::State,
};
use matrixai_protocol::power::{HOUR_MS, PowerPolicy, from_micro};

/// The number of daily values stored per machine, which is four half-lives.
pub const DAYS_KEPT: usize = 28;
const HOURS_PER_DAY: u64 = 24;

impl EffectivePower {
    /// Closes the open hour. Returns the day's values if that hour was the last of a day.
    fn close_hour(&mut self, policy: &PowerPolicy) -> Option<DailyPower> {
        let CurrentHour { hour, drilling_micro_ut, training_micro_ut, rented_ms } = self.open;
        let (begin_ms, end_ms) =
            (hour.saturating_mul(HOUR_MS), hour.saturating_add(1).saturating_mul(HOUR_MS));
        let now_ms = self
            .rented_since_ms
            .map_or(0, |since_ms| end_ms.saturating_sub(since_ms.max(begin_ms)));
        let held = rented_ms.saturating_add(now_ms) >= HOUR_MS / 2;
        self.drilling = self.drilling.after_hour(from_micro(drilling_micro_ut), held);
        self.training = self.training.after_hour(from_micro(training_micro_ut), held);
        self.power = policy.effective(self.drilling.value, self.training.value);
        self.open = CurrentHour { hour: hour.saturating_add(1), ..CurrentHour::default() };
        let day = u32::try_from(hour / HOURS_PER_DAY).unwrap_or(u32::MAX);
        let (power, drilling, training) = (self.power, self.drilling.value, self.training.value);
        (hour % HOURS_PER_DAY == HOURS_PER_DAY.saturating_sub(1)).then_some(DailyPower {
            day,
            power,
            drilling,
            training,
        })
    }

    /// Folds the credit of every hour that has ended by `now_ms` into the machine's decaying
    /// average of computing power.
    fn catch_up(&mut self, now_ms: u64, policy: &PowerPolicy, mut on_day: impl FnMut(DailyPower)) {
        let hour = now_ms / HOUR_MS;
        while self.open.hour < hour {
            if self.is_dormant() {
                // The averages have fully decayed, so any number of further idle hours changes
                // nothing.
                self.open = CurrentHour { hour, ..CurrentHour::default() };
                return;
            }
            self.close_hour(policy).into_iter().for_each(&mut on_day);
        }
    }

    /// Whether the averages have fully decayed and the open hour has no credit.
    const fn is_dormant(&self) -> bool {
        let earned = self.open.drilling_micro_ut != 0 || self.open.training_micro_ut != 0;
        !earned && self.drilling.is_at_floor() && self.training.is_at_floor()
    }

    /// Returns the time in ms at which the machine's timer closes the open hour.
    fn next_ms(&self, machine: MachineId) -> u64 {
        let [a, b, c, d, ..] = machine.0;
        let spread_ms = u64::from(u32::from_le_bytes([a, b, c, d])) % HOUR_MS;
        self.open.hour.saturating_add(1).saturating_mul(HOUR_MS).saturating_add(spread_ms)
    }
}

/// Adds credit for verified work, in millionths of a unit of computing power (micro-ut), to a
/// machine's total for the current hour.
pub(super) fn earn(
    state: &mut State,
    machine: MachineId,
    drilling_micro_ut: u128,
    training_micro_ut: u128,
) {
    catch_up(state, machine);
    let add = |to: &mut u64, micro_ut: u128| {
        *to = to.saturating_add(u64::try_from(micro_ut).unwrap_or(u64::MAX));
    };
    let open = &mut row(state, machine).effective.open;
    add(&mut open.drilling_micro_ut, drilling_micro_ut);
    add(&mut open.training_micro_ut, training_micro_ut);
    arm(state, machine);
}

/// Records the start of a machine's rental, which suspends the decay of its power.
pub(crate) fn rental_started(state: &mut State, machine: MachineId) {
    let now_ms = state.head.now_ms();
    if let Some(row) = state.power.rows.get_mut(&machine) {
        row.effective.rented_since_ms = Some(now_ms);
    }
}

/// Records the end of a machine's rental.
pub(crate) fn rental_ended(state: &mut State, machine: MachineId) {
    if state.power.rows.get(&machine).is_none_or(|row| row.effective.rented_since_ms.is_none()) {
        return;
    }
    catch_up(state, machine);
    let now_ms = state.head.now_ms();
    let effective = &mut row(state, machine).effective;
    let begin_ms = effective.open.hour.saturating_mul(HOUR_MS);
    if let Some(since_ms) = effective.rented_since_ms.take() {
        let more_ms = now_ms.saturating_sub(since_ms.max(begin_ms));
        effective.open.rented_ms = effective.open.rented_ms.saturating_add(more_ms);
    }
}

/// Handles a machine's hourly timer by folding the credit of the elapsed hours into its average
/// computing power.
pub(crate) fn on_due(state: &mut State, ctx: &mut Context, machine: MachineId) {
    let Some(row) = state.power.rows.get_mut(&machine) else { return };
    row.effective.due_ms = None;
    let before = row.effective.power;
    catch_up(state, machine);
    arm(state, machine);
    if state.power.rows.get(&machine).is_some_and(|row| row.effective.power != before) {
        index_sync::machine_changed(state, ctx, machine);
    }
}

/// Resets the effective power of a machine that was proven to have cheated.
pub(super) fn forfeit(state: &mut State, machine: MachineId) {
    let Some(row) = state.power.rows.get_mut(&machine) else { return };
    let EffectivePower { rented_since_ms, due_ms, open, .. } = row.effective;
    let open = CurrentHour { hour: open.hour, ..CurrentHour::default() };
    row.effective = EffectivePower { rented_since_ms, due_ms, open, ..EffectivePower::default() };
}

fn catch_up(state: &mut State, machine: MachineId) {
    let (now_ms, policy) = (state.head.now_ms(), state.administration.policy().power);
    if state.power.rows.get(&machine).is_none_or(|row| row.effective.open.hour >= now_ms / HOUR_MS)
    {
        return;
    }
    let mut days = Vec::new();
    row(state, machine).effective.catch_up(now_ms, &policy, |day| days.push(day));
    // The power of a retired machine still decays, but the state keeps no history of that.
    if !days.is_empty() && state.records.retired_machine(machine).is_none() {
        let mut history = state.power.days.get(&machine).cloned().unwrap_or_default();
        history.append(&mut days);
        history.drain(..history.len().saturating_sub(DAYS_KEPT));
        state.power.days.insert(machine, history);
    }
}

/// Sets the timer that closes the open hour, unless it is already set or the row has fully decayed.
fn arm(state: &mut State, machine: MachineId) {
    let Some(row) = state.power.rows.get_mut(&machine) else { return };
    if row.effective.due_ms.is_none() && !row.effective.is_dormant() {
        let due_ms = row.effective.next_ms(machine);
        row.effective.due_ms = Some(due_ms);
        state.timers.set(due_ms, Timer::Power(machine));
    }
}

/// Checks that every machine whose power can still change has a timer.
pub(crate) fn check(state: &State) -> Result<(), String> {
    for (machine, PowerRow { effective, .. }) in state.power.rows.iter() {
        let timed =
            effective.due_ms.is_some_and(|ms| state.timers.is_set(ms, Timer::Power(*machine)));
        if timed != effective.due_ms.is_some() || !(timed || effective.is_dormant()) {
            return Err(format!(
                "the power timer of machine {machine} is missing or inconsistent: {effective:?}"
            ));
        }
    }
    Ok(())
}

pub(super) fn row(state: &mut State, machine: MachineId) -> &mut PowerRow {
    if !state.power.rows.contains(&machine) {
        state.power.rows.insert(machine, PowerRow::default());
    }
    state.power.rows.get_mut(&machine).expect("the row was inserted if it was missing")
}

#[cfg(test)]
mod tests {
    use super::*;
    use matrixai_protocol::power::UT;

    const ONE_UT: u64 = 1_000_000;

    fn at(hour: u64) -> u64 {
        hour.saturating_mul(HOUR_MS)
    }

    /// Returns a row that earned 1 ut in each of 336 hours and was then idle for 336 hours, during
    /// which it was updated every `every` hours.
    fn steady_earner(every: u64) -> EffectivePower {
        let mut row = EffectivePower::default();
        for hour in 0..336 {
            row.catch_up(at(hour), &PowerPolicy::default(), |_| {});
            row.open.drilling_micro_ut = ONE_UT;
        }
        for hour in (336_u64..=672).filter(|hour| hour.is_multiple_of(every)) {
            row.catch_up(at(hour), &PowerPolicy::default(), |_| {});
        }
        row
    }

    #[test]
    fn decay_does_not_depend_on_update_frequency() {
        let row = steady_earner(1);
        assert_eq!(row.drilling.value, 4_718_590, "the known answer after 672 hours");
        assert_eq!(row.power, 4_718_590 * 2 / 5);
        assert_eq!((steady_earner(7), steady_earner(336)), (row, row));
    }

    #[test]
    fn days_end_at_midnight_and_an_idle_century_is_no_work() {
        let (mut row, mut days) = (steady_earner(1), Vec::new());
        row.catch_up(at(672 + 48), &PowerPolicy::default(), |day| days.push(day));
        assert_eq!(days.iter().map(|day| day.day).collect::<Vec<_>>(), [28, 29]);
        assert_eq!(days.last().map(|day| day.drilling), Some(row.drilling.value));
        let mut closed = 0u32;
        row.catch_up(at(876_000), &PowerPolicy::default(), |_| closed = closed.saturating_add(1));
        assert!(
            row.is_dormant() && row.power < UT / 1_000 && closed < 365,
            "{row:?} after {closed} days"
        );
    }

    #[test]
    fn rented_hours_do_not_decay() {
        let mut row = steady_earner(1);
        let before = row.drilling.value;
        // The rental lasts from a quarter past until half past two hours later, covering 45, 60 and
        // 30 minutes of three hours.
        row.rented_since_ms = Some(at(672).saturating_add(HOUR_MS / 4));
        row.catch_up(at(674), &PowerPolicy::default(), |_| {});
        row.rented_since_ms = None;
        row.open.rented_ms = HOUR_MS / 2;
        row.catch_up(at(675), &PowerPolicy::default(), |_| {});
        assert_eq!(row.drilling.value, before);
        row.open.rented_ms = HOUR_MS / 2 - 1;
        row.catch_up(at(676), &PowerPolicy::default(), |_| {});
        assert!(row.drilling.value < before);
    }
}
