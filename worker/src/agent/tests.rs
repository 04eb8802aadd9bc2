//! Tests of the agent. Each feeds it a sequence of events and asserts the exact actions.

use super::outbox::{RELAY_RETRY_MS, RETRY_MS_MAX, RETRY_MS_MIN};
use super::*;
use crate::convert;
use matrixai_proto::v1;
use matrixai_protocol::{
    array::ArraySpec,
    drilling::{Kernel, Workload},
};
use std::sync::Arc;

const LEDGER_MS: u64 = 1_000_000;

fn drill(key: &str) -> Assignment {
    let workload =
        Workload::new(Kernel::Fgemm, [8, 8, 8, 1, 0, 0, 0, 0]).expect("a valid workload");
    task(
        key,
        Task::Drill(Drill { unit: [1; 20], attempt: 1, workload, seed: [2; 32], program: None }),
    )
}

fn task(key: &str, task: Task) -> Assignment {
    Assignment { key: key.to_owned(), deadline_ms: LEDGER_MS + 60_000, task, encrypted: None }
}

fn context() -> Arc<matrixai_training::Context> {
    let wire = v1::Assignment {
        key: "k".to_owned(),
        task: Some(v1::assignment::Task::Reduce(v1::ReduceTask {
            context: Some(convert::tests::wire_context()),
            ..Default::default()
        })),
        ..Default::default()
    };
    match convert::assignment(wire).map(|assignment| assignment.task) {
        Ok(Task::Reduce(reduce)) => reduce.context,
        other => panic!("a reduction: {other:?}"),
    }
}

fn train(key: &str, virtual_workers: &[u32]) -> Assignment {
    let virtual_workers = virtual_workers.to_vec();
    task(
        key,
        Task::Train(Train {
            context: context(),
            round: 0,
            attempt: 1,
            virtual_workers,
            weights: [3; 32],
        }),
    )
}

fn reduce(key: &str) -> Assignment {
    task(
        key,
        Task::Reduce(Reduce {
            context: context(),
            round: 0,
            before: None,
            deltas: Vec::new(),
            attempt: 0,
        }),
    )
}

fn array(key: &str) -> Assignment {
    let (spec, program) = (ArraySpec { tasks: 1, ..ArraySpec::default() }, Arc::default());
    let (owner, hosts) = ([2; 20], Vec::new());
    let array = Array {
        is_encrypted: false,
        job: [1; 20],
        owner,
        attempt: 1,
        first: 0,
        end: 1,
        reported: Vec::new(),
        parts: Vec::new(),
        unproven: false,
        replaces: false,
        accepts_cannot_start: false,
        verified: false,
        listings: Vec::new(),
        volumes: Vec::new(),
        mesh: None,
        any_order: true,
        spec,
        program,
        speculative: false,
        hosts,
        guest: false,
        since_ms: 0,
        checkpoint: None,
        custody: None,
        agreement: None,
    };
    task(key, Task::Array(array))
}

fn reveal(key: &str) -> Assignment {
    task(key, Task::Reveal(Reveal { unit: [1; 20] }))
}

fn rows(key: &str) -> Assignment {
    let workload =
        Workload::new(Kernel::Fgemm, [8, 8, 8, 1, 0, 0, 0, 0]).expect("a valid workload");
    let rows = RowChallenge { unit: [1; 20], workload, seed: [2; 32], program: None };
    Assignment { deadline_ms: 0, ..task(key, Task::RowChallenge(rows)) }
}

fn report(key: &str, part: u32) -> Report {
    Report { key: key.to_owned(), part, payload: vec![7] }
}

fn produced(key: &str, part: u32) -> Event {
    Event::Produced { report: report(key, part), done_e6: 5 }
}

fn finished(key: &str) -> Event {
    Event::Finished { key: key.to_owned(), end: TaskEnd::Done }
}

fn done() -> Vec<Verdict> {
    vec![Verdict { code: 0, name: "done".to_owned(), detail: String::new() }]
}

fn refused(name: &str) -> Vec<Verdict> {
    vec![Verdict { code: 9, name: name.to_owned(), detail: String::new() }]
}

/// An agent with a simulated clock.
struct Harness {
    agent: Agent,
    now: u64,
}

impl Harness {
    fn offline(restored: Vec<Report>) -> Self {
        Self { agent: Agent::new([9; 32], restored), now: 1_000 }
    }

    fn online() -> Self {
        let mut harness = Self::offline(Vec::new());
        assert_eq!(harness.connect(), []);
        harness
    }

    fn on(&mut self, event: Event) -> Vec<Action> {
        self.agent.on(event, self.now)
    }

    fn connect(&mut self) -> Vec<Action> {
        self.on(Event::Connected { ledger_ms: LEDGER_MS })
    }

    fn assign(&mut self, assignment: Assignment) -> Vec<Action> {
        self.on(Event::Assigned { assignment, ledger_ms: LEDGER_MS })
    }

    fn withdraw(&mut self, key: &str) -> Vec<Action> {
        self.on(Event::Withdrawn { key: key.to_owned() })
    }

    fn ack(&mut self, id: CommandId, verdicts: Vec<Verdict>) -> Vec<Action> {
        self.on(Event::Acked { id, verdicts })
    }

    fn after(&mut self, ms: u64) -> Vec<Action> {
        self.now += ms;
        self.on(Event::Tick)
    }
}

/// Returns the only report sent by these actions, with its command ID.
fn sent(actions: &[Action]) -> (CommandId, Report) {
    let mut all = actions.iter().filter_map(|action| match action {
        Action::Send { id, report } => Some((*id, report.clone())),
        _ => None,
    });
    match (all.next(), all.next()) {
        (Some(one), None) => one,
        _ => panic!("not one report: {actions:?}"),
    }
}

fn started(actions: &[Action]) -> Vec<&str> {
    let mut keys = Vec::new();
    for action in actions {
        if let Action::Run(assignment) = action {
            keys.push(assignment.key.as_str());
        }
    }
    keys
}

#[test]
fn a_drill_is_run_reported_and_acknowledged() {
    let mut harness = Harness::online();
    assert_eq!(harness.assign(drill("d")), [Action::Run(drill("d"))]);
    assert_eq!(harness.agent.held_keys(), ["d"]);
    let actions = harness.on(produced("d", 0));
    let (id, sent_report) = sent(&actions);
    assert_eq!(sent_report, report("d", 0));
    assert_eq!(harness.on(finished("d")), []);
    assert_eq!(harness.agent.held_keys(), ["d"], "finished and not acknowledged");
    assert_eq!(harness.ack(id, done()), [Action::Forget { key: "d".to_owned(), part: 0 }]);
    assert_eq!(harness.agent.held_keys(), Vec::<String>::new());
    assert_eq!(harness.ack(id, done()), [], "a second acknowledgement means nothing");
    assert_eq!(harness.after(60_000), []);
}

#[test]
fn one_task_runs_at_a_time_in_priority_order() {
    let mut harness = Harness::online();
    assert_eq!(started(&harness.assign(train("t1", &[0]))), ["t1"]);
    for waiting in [train("t2", &[1]), drill("d1"), drill("d2"), reduce("r"), train("t1", &[0])] {
        assert_eq!(harness.assign(waiting), []);
    }
    // Revealing a benchmark result does not need the machine's compute slot.
    assert_eq!(harness.assign(reveal("v")), [Action::Recall(reveal("v"))]);
    let mut order = Vec::new();
    let mut running = "t1".to_owned();
    while let [Action::Run(next)] = &harness.on(finished(&running))[..] {
        running = next.key.clone();
        order.push(running.clone());
    }
    assert_eq!(order, ["r", "d1", "d2", "t2"]);
}

#[test]
fn row_challenges_run_concurrently_with_any_task() {
    for runs in [array("a"), train("a", &[0]), drill("a"), reduce("a")] {
        let mut harness = Harness::online();
        assert_eq!(started(&harness.assign(runs)), ["a"]);
        let asked: Vec<String> =
            (0..=CONCURRENT_ROW_CHALLENGES_MAX).map(|unit| format!("rows/{unit}")).collect();
        for key in &asked[..CONCURRENT_ROW_CHALLENGES_MAX] {
            assert_eq!(started(&harness.assign(rows(key))), [key]);
        }
        assert_eq!(
            harness.assign(rows(&asked[CONCURRENT_ROW_CHALLENGES_MAX])),
            [],
            "the concurrency limit is reached"
        );
        assert_eq!(
            started(&harness.on(finished(&asked[0]))),
            [&asked[CONCURRENT_ROW_CHALLENGES_MAX]]
        );
        assert_eq!(harness.assign(drill("d")), [], "row challenges do not free the compute slot");
        assert_eq!(harness.agent.held_keys().len(), 2 + CONCURRENT_ROW_CHALLENGES_MAX);
        let failed = TaskEnd::Failed { report: None, retry: true };
        assert_eq!(harness.on(Event::Finished { key: asked[1].clone(), end: failed }), []);
        assert_eq!(
            started(&harness.after(RETRY_DELAY_MS)),
            [&asked[1]],
            "a row challenge is retried until it succeeds"
        );
        assert_eq!(
            started(&harness.on(finished("a"))),
            ["d"],
            "row challenges do not hold the compute slot"
        );
    }
}

#[test]
fn the_same_assignment_twice_is_the_same_work() {
    let mut harness = Harness::online();
    assert_eq!(started(&harness.assign(drill("d"))), ["d"]);
    assert_eq!(harness.assign(drill("d")), []);
    let (id, _) = sent(&harness.on(produced("d", 0)));
    harness.on(finished("d"));
    // The benchmark work unit is finished and its report is in flight, so it is not run again.
    assert_eq!(harness.assign(drill("d")), []);
    harness.ack(id, done());
    // Acknowledged, but a coordinator that lags sends it again: the report goes out once more,
    // under the same id.
    assert_eq!(sent(&harness.assign(drill("d"))), (id, report("d", 0)));
}

#[test]
fn reports_are_repeated_until_they_are_acknowledged() {
    let mut harness = Harness::online();
    harness.assign(drill("d"));
    let (id, _) = sent(&harness.on(produced("d", 0)));
    assert_eq!(harness.after(RETRY_MS_MIN - 1), []);
    assert_eq!(sent(&harness.after(1)).0, id);
    assert_eq!(harness.after(RETRY_MS_MIN), [], "the retry delay grows");
    assert_eq!(sent(&harness.after(RETRY_MS_MIN)).0, id);
    for _ in 0..20 {
        assert_eq!(sent(&harness.after(RETRY_MS_MAX)).0, id);
    }
    // The relay failed, so the same envelope is resent after a short delay.
    assert_eq!(harness.ack(id, Vec::new()), []);
    assert_eq!(sent(&harness.after(RELAY_RETRY_MS)).0, id);
    assert_eq!(harness.ack(id, done()), [Action::Forget { key: "d".to_owned(), part: 0 }]);
    assert_eq!(harness.after(RETRY_MS_MAX), []);
}

#[test]
fn nothing_is_sent_without_a_session_and_everything_with_the_next() {
    let mut harness = Harness::online();
    harness.assign(train("t", &[0, 1]));
    assert_eq!(harness.on(Event::Disconnected), []);
    assert_eq!(harness.on(produced("t", 0)), []);
    assert_eq!(harness.on(produced("t", 1)), []);
    assert_eq!(harness.on(finished("t")), []);
    assert_eq!(harness.after(60_000), []);
    assert_eq!(harness.agent.held_keys(), ["t"]);
    let actions = harness.connect();
    let sent = actions.iter().filter(|action| matches!(action, Action::Send { .. })).count();
    assert_eq!((sent, actions.len()), (2, 2), "{actions:?}");
    assert_eq!(harness.assign(train("t", &[0, 1])), [], "what is finished is not run again");
}

#[test]
fn work_goes_on_while_the_session_is_down() {
    let mut harness = Harness::online();
    harness.assign(train("t1", &[0]));
    harness.assign(train("t2", &[1]));
    harness.on(Event::Disconnected);
    assert_eq!(started(&harness.on(finished("t1"))), ["t2"]);
}

#[test]
fn withdrawn_work_stops() {
    let mut harness = Harness::online();
    harness.assign(train("t", &[0]));
    harness.assign(drill("d"));
    harness.assign(drill("e"));
    assert_eq!(harness.withdraw("d"), []);
    assert_eq!(harness.withdraw("t"), [Action::Cancel { key: "t".to_owned() }]);
    assert_eq!(harness.withdraw("t"), [], "once is enough");
    assert_eq!(harness.agent.held_keys(), ["e"]);
    // The compute slot is free only once the withdrawn task has stopped.
    let stopped = Event::Finished { key: "t".to_owned(), end: TaskEnd::Stopped };
    assert_eq!(started(&harness.on(stopped)), ["e"]);
}

#[test]
fn a_withdrawn_assignment_runs_again_when_reassigned() {
    let mut harness = Harness::online();
    harness.assign(train("t", &[0, 1, 2]));
    let (id, _) = sent(&harness.on(produced("t", 1)));
    harness.withdraw("t");
    assert_eq!(harness.assign(train("t", &[0, 1, 2])), [], "the slot is still taken");
    let stopped = Event::Finished { key: "t".to_owned(), end: TaskEnd::Done };
    // The part of the training lease that was already reported is skipped.
    assert_eq!(harness.on(stopped), [Action::Run(train("t", &[0, 2]))]);
    // The unacknowledged report is still resent.
    assert_eq!(sent(&harness.after(RETRY_MS_MIN)).0, id);
}

#[test]
fn a_finished_assignment_that_was_withdrawn_may_come_back() {
    let mut harness = Harness::online();
    harness.assign(drill("d"));
    let (id, _) = sent(&harness.on(produced("d", 0)));
    harness.on(finished("d"));
    harness.ack(id, done());
    harness.withdraw("d");
    assert_eq!(started(&harness.assign(drill("d"))), ["d"]);
}

#[test]
fn expired_assignments_stop_or_never_start() {
    let mut harness = Harness::online();
    harness.assign(train("t", &[0]));
    harness.assign(drill("d"));
    assert_eq!(harness.after(60_000), []);
    let late = |key: &str| Action::Log(LogEvent::DeadlinePassed { key: key.to_owned() });
    assert_eq!(harness.after(1), [late("d"), late("t"), Action::Cancel { key: "t".to_owned() }]);
    assert_eq!(harness.after(1), []);
    let stopped = Event::Finished { key: "t".to_owned(), end: TaskEnd::Stopped };
    assert_eq!(harness.on(stopped), []);
    // An assignment without a deadline never expires.
    let endless = Assignment { deadline_ms: 0, ..drill("e") };
    assert_eq!(started(&harness.assign(endless)), ["e"]);
    assert_eq!(harness.after(1_000_000), []);
}

#[test]
fn only_transient_refusals_are_retried() {
    let mut harness = Harness::online();
    harness.assign(train("t", &[0, 1]));
    let (first, _) = sent(&harness.on(produced("t", 0)));
    let actions = harness.ack(first, refused("stale_attempt"));
    assert!(
        matches!(&actions[..], [Action::Forget { .. }, Action::Log(LogEvent::Refused { .. })]),
        "{actions:?}"
    );
    assert_eq!(harness.after(RETRY_MS_MAX), []);
    let (old, _) = sent(&harness.on(produced("t", 1)));
    assert_eq!(harness.ack(old, refused("expired")), []);
    let (new, sent_report) = sent(&harness.after(RETRY_MS_MIN));
    assert_eq!(sent_report, report("t", 1));
    assert_ne!(new, old, "the ledger remembers the refusal under the old id");
    assert_eq!(harness.ack(new, done()), [Action::Forget { key: "t".to_owned(), part: 1 }]);
    // Retries are bounded if the ledger keeps refusing the envelope as expired.
    let (mut id, _) = sent(&harness.on(produced("t", 2)));
    let mut tries = 0;
    while harness.ack(id, refused("expired")).is_empty() {
        (id, _) = sent(&harness.after(RETRY_MS_MIN));
        tries += 1;
        assert!(tries < 100);
    }
}

#[test]
fn unacknowledged_reports_are_resent_after_a_restart() {
    let mut harness = Harness::online();
    harness.assign(train("t", &[0, 1]));
    let (id, _) = sent(&harness.on(produced("t", 0)));
    let mut harness = Harness::offline(vec![report("t", 0), report("d", 0)]);
    assert_eq!(harness.agent.held_keys(), ["d", "t"]);
    let actions = harness.connect();
    let again: Vec<_> =
        actions.iter().filter(|action| matches!(action, Action::Send { .. })).collect();
    assert_eq!(again.len(), 2);
    assert!(
        again.contains(&&Action::Send { id, report: report("t", 0) }),
        "the command ID is the same as before the restart"
    );
    // Only the part of the training lease that has no report yet is computed.
    assert_eq!(harness.assign(train("t", &[0, 1])), [Action::Run(train("t", &[1]))]);
    assert_eq!(harness.assign(drill("d")), [], "and what was reported is not run again");
}

#[test]
fn a_lease_without_anything_left_is_finished() {
    let mut harness = Harness::offline(vec![report("t", 0), report("t", 1)]);
    harness.connect();
    assert_eq!(harness.assign(train("t", &[0, 1])), []);
    assert_eq!(started(&harness.assign(drill("d"))), ["d"], "the slot is free");
}

#[test]
fn openings_come_from_the_journal() {
    let mut harness = Harness::online();
    assert_eq!(harness.assign(reveal("v")), [Action::Recall(reveal("v"))]);
    assert_eq!(harness.assign(reveal("v")), [], "asked already");
    assert_eq!(harness.agent.held_keys(), ["v"]);
    let found = Event::Recalled { key: "v".to_owned(), report: Some(report("v", 0)) };
    let (id, sent_report) = sent(&harness.on(found));
    assert_eq!(sent_report, report("v", 0));
    assert_eq!(harness.assign(reveal("v")), []);
    harness.ack(id, done());
    harness.assign(reveal("w"));
    let nothing = Event::Recalled { key: "w".to_owned(), report: None };
    assert_eq!(harness.on(nothing), [Action::Log(LogEvent::NotInJournal { key: "w".to_owned() })]);
    assert_eq!(harness.assign(reveal("w")), [], "the journal is not asked twice");
}

#[test]
fn failures_are_reported_and_reductions_tried_again() {
    let mut harness = Harness::online();
    let failed = |key: &str, retry| Event::Finished {
        key: key.to_owned(),
        end: TaskEnd::Failed { report: Some(report(key, FAILED_PART)), retry },
    };
    harness.assign(train("t", &[0]));
    let (id, sent_report) = sent(&harness.on(failed("t", true)));
    assert_eq!(sent_report, report("t", FAILED_PART));
    harness.ack(id, done());
    assert_eq!(sent(&harness.assign(train("t", &[0]))).0, id, "it failed: it is not run again");

    assert_eq!(started(&harness.assign(reduce("r"))), ["r"]);
    assert_eq!(harness.on(failed("r", true)), []);
    assert_eq!(started(&harness.assign(drill("d"))), ["d"], "others are not kept waiting");
    harness.on(finished("d"));
    assert_eq!(harness.assign(reduce("r")), []);
    assert_eq!(started(&harness.after(RETRY_DELAY_MS)), ["r"]);
    assert_eq!(sent(&harness.on(failed("r", false))).1, report("r", FAILED_PART));

    assert_eq!(started(&harness.assign(drill("e"))), ["e"]);
    let silent = Event::Finished {
        key: "e".to_owned(),
        end: TaskEnd::Failed { report: None, retry: false },
    };
    harness.on(silent);
    assert_eq!(harness.assign(drill("e")), []);
}

#[test]
fn an_extended_deadline_is_honoured() {
    let mut harness = Harness::online();
    harness.assign(reduce("r"));
    harness.assign(drill("d"));
    let later =
        |assignment: Assignment| Assignment { deadline_ms: LEDGER_MS + 90_000, ..assignment };
    assert_eq!(harness.assign(later(reduce("r"))), []);
    assert_eq!(harness.assign(later(drill("d"))), []);
    assert_eq!(harness.after(90_000), []);
    assert_eq!(harness.after(1).len(), 3);
}

#[test]
fn assignments_beyond_the_queue_limit_are_ignored() {
    let mut harness = Harness::online();
    harness.assign(drill("first"));
    for n in 0..HELD_MAX {
        assert_eq!(harness.assign(drill(&format!("d{n}"))), []);
    }
    assert_eq!(
        harness.assign(drill("over")),
        [Action::Log(LogEvent::QueueFull { key: "over".to_owned() })]
    );
    harness.withdraw("d0");
    assert_eq!(harness.assign(drill("over")), []);
}

#[test]
fn events_about_unknown_keys_are_ignored() {
    let mut harness = Harness::online();
    assert_eq!(harness.withdraw("x"), []);
    assert_eq!(harness.ack([1; 16], done()), []);
    assert_eq!(harness.on(finished("x")), []);
    assert_eq!(
        harness.on(Event::Recalled { key: "x".to_owned(), report: Some(report("x", 0)) }),
        []
    );
}

#[test]
fn reports_of_near_instant_leases_are_batched() {
    let mut harness = Harness::online();
    let keys = ["array/1", "array/2", "array/3", "array/4", "array/5"];
    keys.iter().for_each(|key| drop(harness.assign(array(key))));
    // Returns the number of reports in each batch that was sent.
    let mut finish = |key, after_ms| {
        harness.now += after_ms;
        let actions = [harness.on(produced(key, 1)), harness.on(finished(key))].concat();
        let batches = actions.into_iter().filter_map(|action| match action {
            Action::Send { id, report } => Some((id, report.payload.len())),
            _ => None,
        });
        let batches: Vec<(CommandId, usize)> = batches.collect();
        batches.iter().for_each(|(id, _)| drop(harness.ack(*id, done())));
        batches.into_iter().map(|(_, reports)| reports).collect::<Vec<_>>()
    };
    assert_eq!(finish("array/1", 50), [1], "no burst has been detected yet");
    assert!(finish("array/2", 1).is_empty());
    assert_eq!(finish("array/3", 50), [2], "a slow lease ends the burst");
    assert!(finish("array/4", 1).is_empty());
    assert_eq!(finish("array/5", 1), [2], "no further lease is queued");
}

#[test]
fn all_started_is_reported_on_every_tick() {
    let mut harness = Harness::online();
    let begun = |since_ms, now_ms| vec![Action::AllStarted { since_ms, now_ms }];
    assert!(matches!(harness.assign(array("a"))[..], [Action::Run(_)]));
    assert_eq!(harness.after(100), [], "it has tasks that have not begun");
    assert_eq!(
        harness.on(Event::Draining { key: "a".to_owned() }),
        [],
        "not before time has passed"
    );
    assert_eq!(harness.after(100), begun(LEDGER_MS + 100, LEDGER_MS + 200));
    assert_eq!(harness.after(100), begun(LEDGER_MS + 100, LEDGER_MS + 300));
    assert_eq!(started(&harness.assign(rows("r"))), ["r"]);
    // Each assignment resynchronises the agent's estimate of ledger time.
    assert_eq!(
        harness.after(100),
        begun(LEDGER_MS - 200, LEDGER_MS + 100),
        "a concurrent row challenge uses no capacity"
    );
    harness.on(finished("r"));
    // A second array lease starts while the first one's last tasks are still running.
    assert!(matches!(harness.assign(array("b"))[..], [Action::Run(_)]));
    assert_eq!(harness.after(100), []);
    assert_eq!(harness.on(Event::Draining { key: "b".to_owned() }), []);
    // The second assignment has resynchronised the agent's estimate of ledger time.
    assert_eq!(harness.after(100), begun(LEDGER_MS + 100, LEDGER_MS + 200));
    assert_eq!(harness.on(finished("a")), []);
    assert_eq!(harness.after(100), begun(LEDGER_MS + 100, LEDGER_MS + 300));
    // Nothing is reported when no task is running.
    assert_eq!(harness.on(finished("b")), []);
    assert_eq!(harness.after(100), []);
}
