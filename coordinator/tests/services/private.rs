//! Tests access to a private job's data on real coordinators: who can read it, and that no other
//! route leaks it.

use crate::{
    artifacts::{download, send, sha256},
    common::{now_ms, status},
    founded::{Cluster, until},
    sessions::Session,
    site,
};
use matrixai_proto::{
    envelope::{self, ARTIFACT_PUT, PEER, READ, SESSION, Signer},
    v1::{
        self, Envelope, GetRequest, PutClaim, PutHeader, StatReply, StatRequest,
        artifacts_client::ArtifactsClient, command::Kind, jobs_client::JobsClient,
    },
};
use prost::Message;
use tonic::{Code, Status};

const VAULT: [u8; 16] = [7; 16];
const DATA: &[u8] = b"what nobody else is to read";
const DENIED: Result<(), Code> = Err(Code::PermissionDenied);

fn seal(cluster: &Cluster, signer: &Signer, method: &str, payload: &impl Message) -> Envelope {
    signer.seal(
        cluster.id,
        method,
        envelope::random().unwrap(),
        now_ms() + 60_000,
        payload.encode_to_vec(),
    )
}

fn read_claim(cluster: &Cluster, signer: &Signer, subject: &[u8]) -> Envelope {
    seal(cluster, signer, READ, &v1::ReadClaim { subject: subject.to_vec(), job: Vec::new() })
}

/// Builds the header of an upload into a vault, or of a public upload if no vault is given.
fn header(
    cluster: &Cluster,
    signer: &Signer,
    bytes: &[u8],
    vault: &[u8],
    secret: bool,
) -> PutHeader {
    let (sha256, size) = (sha256(bytes), bytes.len() as u64);
    let claim = PutClaim {
        sha256: sha256.clone(),
        size,
        vault: vault.to_vec(),
        secret,
        ..PutClaim::default()
    };
    PutHeader {
        sha256,
        size,
        claim: Some(seal(cluster, signer, ARTIFACT_PUT, &claim)),
        ..PutHeader::default()
    }
}

async fn put(cluster: &Cluster, at: usize, signer: &Signer, bytes: &[u8], vault: &[u8]) {
    send(cluster, at, header(cluster, signer, bytes, vault, false), bytes).await.unwrap();
}

async fn get_with(
    cluster: &Cluster,
    at: usize,
    claim: Option<Envelope>,
    bytes: &[u8],
) -> Result<(), Code> {
    let got = download(cluster, at, GetRequest { sha256: sha256(bytes), offset: 0, claim }).await;
    got.map(|got| assert_eq!(got, bytes)).map_err(|status| status.code())
}

async fn get(
    cluster: &Cluster,
    at: usize,
    signer: Option<&Signer>,
    bytes: &[u8],
) -> Result<(), Code> {
    get_with(cluster, at, signer.map(|signer| read_claim(cluster, signer, &sha256(bytes))), bytes)
        .await
}

async fn stat(cluster: &Cluster, at: usize, signer: Option<&Signer>, bytes: &[u8]) -> StatReply {
    let claim = signer.map(|signer| read_claim(cluster, signer, &sha256(bytes)));
    let mut client = ArtifactsClient::new(cluster.channel(at));
    client.stat(StatRequest { sha256: sha256(bytes), claim }).await.unwrap().into_inner()
}

/// Waits until all running coordinators know each other and have applied all committed entries.
async fn settled(cluster: &Cluster, running: &[usize]) {
    for &at in running {
        let mut client = JobsClient::new(cluster.channel(at));
        until("a linearizable read", async || {
            client.list_jobs(v1::ListJobsRequest::default()).await.is_ok()
        })
        .await;
    }
}

/// Starts a cluster with an owner's account and an unrelated account.
async fn two_accounts() -> (Cluster, (Signer, Vec<u8>), (Signer, Vec<u8>)) {
    let cluster = Cluster::bootstrap(|_| {}).await;
    let (owner, stranger) = (cluster.account().await, cluster.account().await);
    settled(&cluster, &[0, 1, 2]).await;
    (cluster, owner, stranger)
}

async fn done(cluster: &Cluster, signer: &Signer, kind: Kind) -> Vec<u8> {
    let outcome = cluster.submit(signer, vec![kind]).await.remove(0);
    assert_eq!(outcome.code, 0, "{outcome:?}");
    settled(cluster, &[0, 1, 2]).await;
    outcome.id
}

/// Submits an array job of one task with this bundle (its command, environment and files).
async fn submit(cluster: &Cluster, owner: &Signer, bundle: &[u8], public: bool) -> Vec<u8> {
    let array = v1::SubmitArray {
        name: "job".to_owned(),
        tasks: 1,
        // Disable the grace period, because a lease would otherwise outlive its job by that period.
        no_notice: true,
        program: Some(v1::Program { kind: "bundle".to_owned(), ..v1::Program::default() }),
        custody: Some(v1::Custody {
            vault: VAULT.to_vec(),
            bundle: sha256(bundle),
            public,
            ..v1::Custody::default()
        }),
        ..v1::SubmitArray::default()
    };
    done(cluster, owner, Kind::SubmitArray(Box::new(array))).await
}

async fn only_the_owner_reads(cluster: &Cluster, at: usize, owner: &Signer, stranger: &Signer) {
    assert_eq!(get(cluster, at, Some(stranger), DATA).await, DENIED, "coordinator {at}");
    assert_eq!(get(cluster, at, None, DATA).await, DENIED, "coordinator {at}");
    assert_eq!(get(cluster, at, Some(owner), DATA).await, Ok(()), "coordinator {at}");
    assert_eq!(
        stat(cluster, at, Some(stranger), DATA).await,
        StatReply::default(),
        "coordinator {at}"
    );
    assert_eq!(stat(cluster, at, None, DATA).await, StatReply::default(), "coordinator {at}");
    let whole = StatReply { complete: true, size: DATA.len() as u64, ..StatReply::default() };
    assert_eq!(stat(cluster, at, Some(owner), DATA).await, whole, "coordinator {at}");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_coordinator_keeps_it_private_also_one_that_was_away_or_restarted() {
    let (mut cluster, (owner, _), (stranger, _)) = two_accounts().await;
    assert!(status(&cluster.addresses()[0]).await.unwrap().keeps_private);
    cluster.stop(2).await;
    put(&cluster, 0, &owner, DATA, &VAULT).await;
    put(&cluster, 0, &owner, b"for everybody", &[]).await;
    cluster.restart(2).await;
    for restarted in 0..3 {
        settled(&cluster, &[0, 1, 2]).await;
        only_the_owner_reads(&cluster, 2, &owner, &stranger).await;
        cluster.stop(restarted).await;
        cluster.restart(restarted).await;
    }
    settled(&cluster, &[0, 1, 2]).await;
    for at in 0..3 {
        only_the_owner_reads(&cluster, at, &owner, &stranger).await;
        assert_eq!(get(&cluster, at, None, b"for everybody").await, Ok(()));
        assert!(stat(&cluster, at, None, b"for everybody").await.complete);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_claim_grants_only_its_subject_to_its_signer() {
    let (cluster, (owner, _), (stranger, _)) = two_accounts().await;
    put(&cluster, 0, &owner, DATA, &VAULT).await;
    let subject = v1::ReadClaim { subject: sha256(DATA), job: Vec::new() };
    let forged = Envelope {
        key: owner.public_key().to_vec(),
        ..read_claim(&cluster, &stranger, &sha256(DATA))
    };
    let expired =
        owner.seal(cluster.id, READ, envelope::random().unwrap(), 1, subject.encode_to_vec());
    let cases = [
        (read_claim(&cluster, &owner, &sha256(b"another")), Code::Unauthenticated),
        (forged, Code::Unauthenticated),
        (expired, Code::Unauthenticated),
        (seal(&cluster, &stranger, PEER, &v1::PeerClaim::default()), Code::InvalidArgument),
        (read_claim(&cluster, &Signer::generate().unwrap(), &sha256(DATA)), Code::PermissionDenied),
    ];
    for (case, (claim, code)) in cases.into_iter().enumerate() {
        assert_eq!(get_with(&cluster, 0, Some(claim), DATA).await, Err(code), "case {case}");
    }
    let behind =
        download(&cluster, 0, GetRequest { sha256: sha256(DATA), offset: 1_000, claim: None })
            .await;
    assert_eq!(
        behind.unwrap_err().code(),
        Code::PermissionDenied,
        "an offset must not tell the size"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn storing_it_again_without_its_bytes_gains_nothing() {
    let (cluster, (owner, _), (stranger, _)) = two_accounts().await;
    put(&cluster, 0, &owner, DATA, &VAULT).await;
    let other = vec![b'x'; DATA.len()];
    for at in 0..3 {
        assert_eq!(get(&cluster, at, Some(&owner), DATA).await, Ok(()));
        for (vault, renews) in [(&VAULT[..], false), (&[], false), (&VAULT, true)] {
            for (offset, sent) in [(0, &[][..]), (DATA.len() as u64, &[]), (0, &other)] {
                let header =
                    PutHeader { offset, renews, ..header(&cluster, &stranger, DATA, vault, false) };
                assert!(
                    send(&cluster, at, header, sent).await.is_err(),
                    "{at} {vault:?} {offset} {sent:?}"
                );
            }
        }
        only_the_owner_reads(&cluster, at, &owner, &stranger).await;
    }
    // The owner need not resend the bytes, and a renewal does not make them public.
    let renewal = PutHeader { renews: true, ..header(&cluster, &owner, DATA, &[], false) };
    send(&cluster, 1, renewal, &[]).await.unwrap();
    only_the_owner_reads(&cluster, 1, &owner, &stranger).await;
    // An account that uploads the same bytes gets its own copy.
    put(&cluster, 1, &stranger, DATA, &VAULT).await;
    for at in 0..3 {
        assert_eq!(get(&cluster, at, Some(&stranger), DATA).await, Ok(()));
        assert_eq!(get(&cluster, at, None, DATA).await, DENIED);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_coordinator_learns_of_readers_that_came_while_it_was_away() {
    let (mut cluster, (owner, _), (other, _)) = two_accounts().await;
    put(&cluster, 2, &owner, DATA, &VAULT).await;
    cluster.stop(2).await;
    put(&cluster, 0, &other, DATA, &VAULT).await;
    cluster.restart(2).await;
    settled(&cluster, &[0, 1, 2]).await;
    assert_eq!(get(&cluster, 2, Some(&other), DATA).await, Ok(()));
    assert_eq!(get(&cluster, 2, None, DATA).await, DENIED);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_sender_can_resume_a_private_upload() {
    let (cluster, (owner, _), (stranger, _)) = two_accounts().await;
    let from =
        async |signer: &Signer, vault: &[u8], offset: usize, end: usize| -> Result<u32, Status> {
            let header =
                PutHeader { offset: offset as u64, ..header(&cluster, signer, DATA, vault, false) };
            send(&cluster, 0, header, &DATA[offset..end]).await
        };
    // Anyone can resume a public upload, and then owns it.
    let last = DATA.len() - 1;
    assert_eq!(from(&stranger, &[], 0, 4).await.unwrap_err().code(), Code::Aborted);
    assert_eq!(stat(&cluster, 0, Some(&owner), DATA).await.received, 4);
    assert_eq!(from(&owner, &VAULT, 4, last).await.unwrap_err().code(), Code::Aborted);
    assert_eq!(stat(&cluster, 0, Some(&stranger), DATA).await.received, 0);
    for vault in [&VAULT[..], &[]] {
        assert_eq!(
            from(&stranger, vault, last, DATA.len()).await.unwrap_err().code(),
            Code::OutOfRange
        );
    }
    assert_eq!(stat(&cluster, 0, Some(&owner), DATA).await.received, last as u64);
    from(&owner, &VAULT, last, DATA.len()).await.unwrap();
    only_the_owner_reads(&cluster, 0, &owner, &stranger).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_named_reader_reads_and_looks_at_tasks_but_no_account_gets_secrets() {
    let (cluster, (owner, _), (reader, account)) = two_accounts().await;
    put(&cluster, 0, &owner, DATA, &VAULT).await;
    send(&cluster, 0, header(&cluster, &owner, b"token", &VAULT, true), b"token").await.unwrap();
    let (job, public) =
        (submit(&cluster, &owner, DATA, false).await, submit(&cluster, &owner, DATA, true).await);
    // No task is running, and only the job's authorised readers are told so.
    let look = async |job: &[u8], claim: Option<Envelope>| {
        let request =
            v1::LookAtTaskRequest { job: job.to_vec(), claim, ..v1::LookAtTaskRequest::default() };
        JobsClient::new(cluster.channel(1)).look_at_task(request).await.unwrap_err().code()
    };
    assert_eq!(look(&job, None).await, Code::PermissionDenied);
    assert_eq!(
        look(&job, Some(read_claim(&cluster, &owner, &public))).await,
        Code::Unauthenticated
    );
    assert_eq!(look(&job, Some(read_claim(&cluster, &owner, &job))).await, Code::NotFound);
    assert_eq!(look(&public, None).await, Code::NotFound);
    for ends in [false, true] {
        let share = v1::ShareJob { job: job.clone(), account: account.clone(), ends };
        done(&cluster, &owner, Kind::ShareJob(share)).await;
        let seen = look(&job, Some(read_claim(&cluster, &reader, &job))).await;
        assert_eq!(seen, if ends { Code::PermissionDenied } else { Code::NotFound });
        for at in 0..3 {
            assert_eq!(
                get(&cluster, at, Some(&reader), DATA).await,
                if ends { DENIED } else { Ok(()) }
            );
            for signer in [Some(&owner), Some(&reader), None] {
                assert_eq!(get(&cluster, at, signer, b"token").await, DENIED);
            }
        }
    }
    // The owner also cannot use a secret's hash to move it into a vault that the owner can read.
    assert!(
        send(&cluster, 0, header(&cluster, &owner, b"token", &VAULT, false), &[]).await.is_err()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_machine_reads_during_its_lease_and_outputs_belong_to_the_owner() {
    let (cluster, (owner, owner_id), (stranger, _)) = two_accounts().await;
    send(&cluster, 0, header(&cluster, &owner, b"token", &VAULT, true), b"token").await.unwrap();
    let machine = Signer::generate().unwrap();
    let enrol = v1::EnrolMachine {
        machine_key: machine.public_key().to_vec(),
        possession: machine
            .sign_raw(&[b"MatrixAI/enrol/v1".as_slice(), &cluster.id, &owner_id].concat())
            .to_vec(),
        inventory: Some(v1::Inventory { cores: 1, ram_bytes: 1 << 33, ..v1::Inventory::default() }),
    };
    done(&cluster, &owner, Kind::EnrolMachine(enrol)).await;
    let none = || "none".to_owned();
    let features = Some(Box::new(v1::Features {
        containers: none(),
        internet: none(),
        ..v1::Features::default()
    }));
    let capacity = v1::DeclareCapacity {
        cores: 1,
        programs: "owner".to_owned(),
        features,
        ..Default::default()
    };
    done(&cluster, &machine, Kind::DeclareCapacity(capacity)).await;
    let job = submit(&cluster, &owner, b"bundle", false).await;
    assert_eq!(
        get(&cluster, 0, Some(&machine), b"token").await,
        DENIED,
        "it is not online, and has no lease"
    );

    let hello = seal(&cluster, &machine, SESSION, &v1::SessionClaim::default());
    let mut session = Session::open(&cluster.addresses()[0], hello, None).await.unwrap();
    let task = loop {
        if let v1::coordinator_message::Kind::Assignment(assignment) = session.next().await.unwrap()
            && let Some(v1::assignment::Task::Array(task)) = assignment.task
        {
            break task;
        }
    };
    assert_eq!(task.custody.unwrap().bundle, sha256(b"bundle"));
    let answering = tokio::spawn(async move { while session.next().await.is_some() {} });
    for at in 0..3 {
        assert_eq!(get(&cluster, at, Some(&machine), b"token").await, Ok(()));
    }
    let made = |job: &[u8]| PutHeader {
        made_for: job.to_vec(),
        ..header(&cluster, &machine, DATA, &[], false)
    };
    let unknown = send(&cluster, 1, made(&[1; 20]), DATA).await;
    assert_eq!(
        unknown.unwrap_err().code(),
        Code::PermissionDenied,
        "a job that nobody knows may be private"
    );
    send(&cluster, 1, made(&job), DATA).await.unwrap();

    done(&cluster, &owner, Kind::CancelJob(v1::CancelJob { job })).await;
    for at in 0..3 {
        only_the_owner_reads(&cluster, at, &owner, &stranger).await;
        assert_eq!(get(&cluster, at, Some(&machine), b"token").await, DENIED);
        assert_eq!(get(&cluster, at, Some(&machine), DATA).await, DENIED);
    }
    answering.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn no_page_shows_what_is_in_a_bundle() {
    let (cluster, (owner, _), _) = two_accounts().await;
    let bundle = v1::Bundle { argv: vec!["unmentionable".to_owned()], ..v1::Bundle::default() }
        .encode_to_vec();
    put(&cluster, 0, &owner, &bundle, &VAULT).await;
    let (job, hash) =
        (hex::encode(submit(&cluster, &owner, &bundle, false).await), hex::encode(sha256(&bundle)));
    let pages = ["/", "/jobs", "/api/jobs", "/metrics"].map(str::to_owned);
    for path in pages.into_iter().chain([format!("/jobs/{job}"), format!("/api/jobs/{job}")]) {
        let page = site::get(cluster.web(0), &path).await;
        assert!(
            page.status == 200 && !page.body.contains("unmentionable"),
            "{path}: {}",
            page.body
        );
        assert!(!path.contains(&job) || page.body.contains("private"), "{path}: {}", page.body);
    }
    for path in
        [format!("/artifacts/{hash}"), format!("/static/../artifacts/{}/{hash}", &hash[..2])]
    {
        assert_eq!(site::get(cluster.web(0), &path).await.status, 404, "{path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_owner_writes_standard_input_and_no_account_reads_it() {
    let (cluster, (owner, _), (stranger, _)) = two_accounts().await;
    put(&cluster, 0, &owner, DATA, &VAULT).await;
    let job = submit(&cluster, &owner, DATA, true).await;
    let subject = v1::ReadClaim { subject: job.clone(), job: Vec::new() };
    // Send the requests to the leader and through both followers.
    for at in 0..3 {
        let client = || v1::stdin_client::StdinClient::new(cluster.channel(at));
        let write = async |claim: Option<Envelope>| {
            let request = v1::WriteStdinRequest {
                job: job.clone(),
                claim,
                ended: true,
                ..Default::default()
            };
            client().write_stdin(request).await.map(drop).map_err(|status| status.code())
        };
        assert_eq!(
            write(Some(seal(&cluster, &owner, envelope::STDIN_WRITE, &subject))).await,
            Ok(())
        );
        assert_eq!(
            write(Some(seal(&cluster, &stranger, envelope::STDIN_WRITE, &subject))).await,
            DENIED
        );
        assert_eq!(
            write(Some(read_claim(&cluster, &owner, &job))).await,
            Err(Code::InvalidArgument)
        );
        assert_eq!(write(None).await, Err(Code::Unauthenticated));
        for signer in [&owner, &stranger] {
            let request = v1::ReadStdinRequest {
                job: job.clone(),
                claim: Some(read_claim(&cluster, signer, &job)),
                offset: 0,
            };
            assert_eq!(
                client().read_stdin(request).await.map(drop).map_err(|status| status.code()),
                DENIED
            );
        }
    }
}
