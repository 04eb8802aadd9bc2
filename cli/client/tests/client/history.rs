//! Searches for jobs in a long history, on current coordinators and on those of earlier releases.

use crate::fake::{BUYER, FakeCluster, Market, assert_refused, id, machine, name};
use matrixai_client::{
    Result,
    ids::IdKind,
    jobs::{JobPage, JobSearch},
    v1,
};
use tonic::Status;

/// The number of jobs that hide the old ones. They fill more than two pages of a coordinator.
const NEWER: u64 = 2_100;

/// Returns a job of the buyer whose id is made from `label`.
fn job(label: &str, name: &str, state: &str, submitted_ms: u64) -> v1::Job {
    let (name, state) = (name.to_owned(), state.to_owned());
    v1::Job { id: id(label), owner: id(BUYER), name, state, submitted_ms, ..Default::default() }
}

/// Describes a cluster with these jobs, followed by completed ones called `bulk` from the time 1,000.
fn behind_newer_jobs(old: &[v1::Job]) -> Market {
    let newer = (0..NEWER).map(|n| job(&format!("bulk-{n}"), "bulk", "completed", 1_000 + n));
    old.iter().cloned().chain(newer).fold(Market::new([]), Market::job)
}

/// Starts a current coordinator and an older one with the same history.
fn both_releases(old: &[v1::Job]) -> [FakeCluster; 2] {
    [behind_newer_jobs(old).start(), behind_newer_jobs(old).without_records().start()]
}

fn resolve(cluster: &FakeCluster, kind: IdKind, text: &str) -> Result<String> {
    cluster.run(cluster.client.resolve_id(kind, text, Some(&cluster.signer))).map(|id| name(&id))
}

fn search(cluster: &FakeCluster, search: &JobSearch) -> JobPage {
    cluster.run(cluster.client.search_jobs(search)).unwrap()
}

fn labels(jobs: &[v1::Job]) -> Vec<String> {
    jobs.iter().map(|job| name(&job.id)).collect()
}

#[test]
fn old_jobs_are_found_by_name_and_by_prefix() {
    let old = [job("first", "render", "failed", 1), job("second", "render-2", "failed", 2)];
    for cluster in both_releases(&old) {
        assert_eq!(resolve(&cluster, IdKind::Job, "render").unwrap(), "first");
        assert_eq!(resolve(&cluster, IdKind::Job, &hex::encode("sec")).unwrap(), "second");
        assert_refused(
            resolve(&cluster, IdKind::Job, "Render"),
            "not_found",
            "none of your jobs is called \"Render\", and it is not an id: `matrixai ps -a` lists them",
        );
        let shared = hex::encode("bulk");
        assert_eq!(resolve(&cluster, IdKind::Job, &shared).unwrap_err().name(), "ambiguous");
    }
}

#[test]
fn an_open_job_is_found_behind_closed_jobs_of_the_same_name() {
    for cluster in both_releases(&[job("open", "bulk", "waiting", 1)]) {
        assert_eq!(resolve(&cluster, IdKind::OpenJob, "bulk").unwrap(), "open");
        assert_eq!(resolve(&cluster, IdKind::Job, "bulk").unwrap(), "bulk-2099");
        let open = cluster.run(cluster.client.open_jobs(&JobSearch::owned_by(&id(BUYER))));
        assert_eq!(labels(&open.unwrap()), ["open"]);
    }
    for cluster in both_releases(&[job("a", "bulk", "waiting", 1), job("b", "bulk", "running", 2)])
    {
        assert_eq!(resolve(&cluster, IdKind::Job, "bulk").unwrap_err().name(), "ambiguous");
    }
}

#[test]
fn a_name_precedes_a_prefix_and_own_jobs_precede_those_of_others() {
    let foreign = v1::Job { owner: id("ann"), ..job("job-of-ann", "x", "failed", 3) };
    let cluster = Market::new([])
        .job(job("job-of-mine", "x", "failed", 1))
        .job(job("named", &hex::encode("job"), "failed", 2))
        .job(foreign)
        .start();
    assert_eq!(resolve(&cluster, IdKind::Job, &hex::encode("job")).unwrap(), "named");
    assert_eq!(resolve(&cluster, IdKind::Job, &hex::encode("job-")).unwrap(), "job-of-mine");
    assert_eq!(resolve(&cluster, IdKind::Job, &hex::encode("job-of-a")).unwrap(), "job-of-ann");
    assert_refused(
        resolve(&cluster, IdKind::Job, "cafe"),
        "not_found",
        "none of your jobs is called \"cafe\", and no job begins with cafe: `matrixai ps -a` lists \
         your jobs",
    );
}

#[test]
fn a_coordinator_without_the_lookup_of_prefixes_is_asked_for_its_newest_jobs() {
    let unimplemented = |_: v1::FindIdRequest| Err::<v1::FindIdReply, _>(Status::unimplemented(""));
    let market = Market::new([]).job(job("first", "x", "failed", 1)).without_records();
    let cluster = market.answer("Cluster/FindId", unimplemented).start();
    assert_eq!(resolve(&cluster, IdKind::Job, &hex::encode("fir")).unwrap(), "first");
}

#[test]
fn a_cluster_that_has_lost_records_does_not_deny_that_a_job_exists() {
    let cluster = Market::new([]).job(job("kept", "cafe", "failed", 1)).with_lost_records().start();
    assert_eq!(resolve(&cluster, IdKind::Job, "cafe").unwrap(), "kept");
    for text in ["beef", "render"] {
        assert_eq!(resolve(&cluster, IdKind::Job, text).unwrap_err().name(), "data_loss");
    }
    assert!(search(&cluster, &JobSearch::default()).is_incomplete);
}

#[test]
fn filters_apply_to_the_whole_history() {
    let old =
        [job("a", "x", "failed", 1), job("b", "x", "cancelled", 2), job("c", "y", "failed", 3)];
    for cluster in both_releases(&old) {
        let found = |filter: JobSearch| {
            let page = search(&cluster, &JobSearch { limit: Some(5), ..filter });
            assert_eq!(page.next, None);
            labels(&page.jobs)
        };
        let all = JobSearch::default;
        assert_eq!(found(JobSearch { state: "failed".to_owned(), ..all() }), ["c", "a"]);
        assert_eq!(found(JobSearch { name: "x".to_owned(), ..all() }), ["b", "a"]);
        assert_eq!(found(JobSearch { since_ms: 2, until_ms: Some(3), ..all() }), ["b"]);
        assert_eq!(found(JobSearch { since_ms: 3_098, ..all() }), ["bulk-2099", "bulk-2098"]);
        assert!(found(JobSearch { until_ms: Some(0), ..all() }).is_empty());
        assert!(found(JobSearch::owned_by(&id("ann"))).is_empty());
    }
}

#[test]
fn printed_cursors_lead_through_every_job_once() {
    for cluster in both_releases(&[job("other", "other", "failed", 1)]) {
        // With a step of 3, the predicate makes pages end in the middle of a coordinator's reply.
        for (name, step) in [("", 1), ("bulk", 1), ("bulk", 3)] {
            let (mut search, mut times) = (JobSearch::named(&[], name, 300), Vec::new());
            loop {
                let accepts = |job: &v1::Job| job.submitted_ms.is_multiple_of(step);
                let page = cluster.run(cluster.client.search_jobs_where(&search, accepts)).unwrap();
                times.extend(page.jobs.iter().map(|job| job.submitted_ms));
                let Some(next) = page.next else { break };
                assert_eq!(page.jobs.len(), 300);
                search.cursor = next.to_string().parse().unwrap();
            }
            let bulk = (1_000..1_000 + NEWER).rev().filter(|time| time.is_multiple_of(step));
            let expected: Vec<u64> = bulk.chain(name.is_empty().then_some(1)).collect();
            assert_eq!(times, expected, "{name:?} with the step {step}");
        }
    }
}

#[test]
fn all_machines_of_a_large_network_are_listed_and_found_by_prefix() {
    let many = (0..10_001).map(|number| machine(&format!("ann-{number}"), "0.1"));
    let cluster = Market::new(many.chain([machine("zoe-1", "0.1")])).start();
    let machines = cluster.run(cluster.client.list_machines()).unwrap();
    assert_eq!((machines.len(), name(&machines[10_001].id)), (10_002, "zoe-1".to_owned()));
    assert_eq!(resolve(&cluster, IdKind::Machine, &hex::encode("zo")).unwrap(), "zoe-1");
    let ambiguous = resolve(&cluster, IdKind::Machine, &hex::encode("an")).unwrap_err();
    assert_eq!(ambiguous.name(), "ambiguous");
}
