//! Detects when a restarted coordinator has replayed its log. Until then, it cannot know which commands the leader has
//! included, so it must not complain about omissions.
//!
//! A busy log keeps growing, so the replay is observed in rounds. Each round ends when the entries that were available at its
//! start have been applied, and the first short round ends the replay. A coordinator that falls behind later still
//! complains, because a dishonest leader could otherwise silence its followers by flooding the log.

/// The duration of a round, in ms, below which the remaining backlog cannot cause a false complaint.
const ROUND_MS_MAX: u64 = 1_000;

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum CatchUp {
    /// No leader is known, so the end of the log is unknown too.
    #[default]
    Waiting,
    /// The entries up to `target` were available at the monotonic time `since`.
    Replaying {
        target: u64,
        since: u64,
    },
    Done,
}

impl CatchUp {
    /// Records the progress at the monotonic time `now`. `available` is the highest index that may be applied, or `None`
    /// without a leader.
    pub(super) fn observe(&mut self, applied: u64, available: Option<u64>, now: u64) {
        *self = match (*self, available) {
            (Self::Done, _) => Self::Done,
            (_, None) => Self::Waiting,
            (Self::Replaying { target, .. }, _) if applied < target => *self,
            (Self::Replaying { since, .. }, _) if now.saturating_sub(since) < ROUND_MS_MAX => {
                tracing::info!(applied, "caught up with the log");
                Self::Done
            }
            (_, Some(target)) => Self::Replaying { target, since: now },
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replay_ends_with_its_first_short_round_although_the_log_keeps_growing() {
        let mut catch_up = CatchUp::default();
        let progress = [
            (0, None, 0),
            (0, None, 30),
            (0, Some(90_000), 60),
            (89_999, Some(96_000), 60_000),
            (90_000, Some(96_000), 60_030),
            (96_000, Some(96_400), 64_000),
        ];
        for (applied, available, now) in progress {
            catch_up.observe(applied, available, now);
            assert_ne!(catch_up, CatchUp::Done, "at {now}");
        }
        catch_up.observe(96_400, Some(96_430), 64_300);
        assert_eq!(catch_up, CatchUp::Done);
        catch_up.observe(96_500, Some(900_000), 70_000);
        catch_up.observe(96_600, None, 80_000);
        assert_eq!(catch_up, CatchUp::Done, "a flooded log does not silence a follower");
    }
}
