//! A coordinator that changes what it tells the buyer and the machine of an encrypted job.

use super::{OWN, add_machine, pipe, traces};
use crate::harness::{
    Cluster,
    interposer::{Replies, Requests, forward, serve},
    person::Person,
};
use futures::{StreamExt, TryStreamExt};
use matrixai_proto::{
    envelope::Signer,
    v1::{self, assignment::Task, coordinator_message::Kind as Told},
};
use prost::Message;
use std::sync::{Arc, Mutex};
use tokio::runtime::Runtime;

/// Changes the encoded replies of the calls whose path ends in the given text.
type Change = (&'static str, Box<dyn Fn(&[u8]) -> Vec<u8> + Send>);

#[derive(Clone, Default)]
struct Forger(Arc<Mutex<Option<Change>>>);

impl Forger {
    fn answer(&self, upstream: &str, path: &str, requests: Requests) -> Replies {
        let (current, called) = (Arc::clone(&self.0), path.to_owned());
        let forge = move |bytes: Vec<u8>| match &*current.lock().unwrap() {
            Some((call, change)) if called.ends_with(call) => change(&bytes),
            _ => bytes,
        };
        forward(crate::harness::lazy_channel(upstream), path, requests).map_ok(forge).boxed()
    }

    fn change<M: Message + Default>(
        &self,
        call: &'static str,
        change: impl Fn(&mut M) + Send + 'static,
    ) {
        let change = move |bytes: &[u8]| {
            let mut message = M::decode(bytes).unwrap();
            change(&mut message);
            message.encode_to_vec()
        };
        *self.0.lock().unwrap() = Some((call, Box::new(change)));
    }

    fn change_leases(&self, change: fn(&mut v1::ArrayTask)) {
        self.change("Session", move |message: &mut v1::CoordinatorMessage| {
            if let Some(Told::Assignment(v1::Assignment {
                task: Some(Task::Array(lease)), ..
            })) = &mut message.kind
            {
                change(lease);
            }
        });
    }

    fn stop(&self) {
        *self.0.lock().unwrap() = None;
    }
}

#[test]
fn every_change_by_a_coordinator_is_reported_and_reveals_nothing() {
    let (mut cluster, runtime, forger) =
        (Cluster::start(), Runtime::new().unwrap(), Forger::default());
    let (mut me, operator) = (Person::new(&cluster, "me"), Person::new(&cluster, "stranger"));
    let (upstream, front) = (cluster.addresses()[cluster.leader()].clone(), forger.clone());
    let address = serve(&runtime, "127.0.0.1:0", move |path, requests| {
        front.answer(&upstream, path, requests)
    });
    // Without the owner's check, only the encryption protects this worker from invented programs.
    add_machine(&me, &mut cluster, &address, "programs = 'renters'\ncores = 1\n");
    add_machine(&operator, &mut cluster, "", OWN);
    me.env.push(("MATRIXAI_CLUSTER", address));
    me.write("lines", "HiddenMarker\n");
    let run = "run --trust self --each-line lines --keep out -- sh -c";
    let script = "echo {line}; yes {line} | head -c 300000 > out";
    let fails = |words: &str, last: &str, reason: &str| {
        let failed = me.run(words, last);
        assert!(
            failed.status == 1
                && failed.stderr.contains(reason)
                && !failed.stdout.contains("Marker"),
            "{words}: {failed:?}"
        );
    };

    // The coordinator substitutes a machine's key, and then adds a machine with a real signature of another owner.
    forger.change("GetOwnership", |reply: &mut v1::GetOwnershipReply| {
        reply.machines.iter_mut().for_each(|machine| {
            machine.key = Signer::from_seed([7; 32]).unwrap().public_key().into()
        });
    });
    fails(run, script, "cannot prove that account");
    let request = v1::GetOwnershipRequest {
        account: hex::decode(&operator.account).unwrap(),
        with_machines: true,
        ..Default::default()
    };
    let foreign = runtime.block_on(async {
        let mut witness = v1::witness_client::WitnessClient::connect(format!(
            "http://{}",
            cluster.addresses()[0]
        ))
        .await
        .unwrap();
        witness.get_ownership(request).await.unwrap().into_inner().machines
    });
    forger.change("GetOwnership", move |reply: &mut v1::GetOwnershipReply| {
        reply.machines.extend(foreign.clone())
    });
    let ran = me.run(&run.replace("run", "run --name good"), script);
    assert!(
        ran.status == 0
            && ran.stderr.contains("cannot prove")
            && ran.stderr.contains("for 1 machine"),
        "{ran:?}"
    );

    // The coordinator changes the machine's assignment.
    forger.change("Session", |message: &mut v1::CoordinatorMessage| {
        if let Some(Told::Assignment(v1::Assignment { encryption: Some(encryption), .. })) =
            &mut message.kind
        {
            encryption.key.as_mut().unwrap().ciphertext[40] ^= 1;
        }
    });
    fails(run, script, "the job's key was changed");
    forger.change_leases(|lease| {
        lease.program.as_mut().unwrap().lines.clone_from(&lease.custody.as_ref().unwrap().bundle)
    });
    fails(run, script, "changed, replaced or truncated");
    forger.change_leases(|lease| {
        let program = lease.program.as_mut().unwrap();
        (program.kind, program.argv) = (String::new(), vec!["echo".into(), "{line}".into()]);
    });
    fails(run, script, "that its buyer did not encrypt");

    // The coordinator changes and cuts the standard input.
    let changes: [fn(&mut v1::ReadStdinReply); 2] = [
        |reply| reply.data.iter_mut().take(1).for_each(|byte| *byte ^= 1),
        |reply| reply.ended = true,
    ];
    for change in changes {
        forger.change("ReadStdin", change);
        let (status, printed) = pipe(&me, "run --trust self -- wc -c", "", &vec![b'x'; 5 << 20]);
        assert!(status == Some(1) && printed.contains("it was changed on the way"), "{printed}");
    }

    // The coordinator removes the standard input by changing the number of tasks.
    forger.change_leases(|lease| lease.tasks = 2);
    let (status, printed) = pipe(&me, "run --trust self -- wc -c", "", b"short");
    assert!(status == Some(1) && printed.contains("lacks inputs"), "{printed}");

    // The coordinator makes task 0 resume from the checkpoint of task 5.
    forger.stop();
    me.stdout_of(
        "job run --trust self --name fifth --indices 5 --checkpoint state -- sh -c",
        "cat state/own && exit; echo HiddenMarker > state/own; sleep 3600",
    );
    cluster.until("the checkpoint is stored", |_| {
        me.json("job status fifth", "")["checkpoint"]["tasks"] == 1
    });
    me.stdout_of("job cancel fifth", "");
    forger.change_leases(|lease| lease.program.as_mut().unwrap().indices.clear());
    let resumed = me.run("job retry --wait fifth", "");
    assert!(
        resumed.status == 1 && format!("{resumed:?}").contains("changed, replaced or truncated"),
        "{resumed:?}"
    );

    // The coordinator swaps the results for those of another job, and denies that the job is encrypted.
    let swapped = Arc::<Mutex<Vec<u8>>>::default();
    let seen = Arc::clone(&swapped);
    forger.change("ListReports", move |reply: &mut v1::ListReportsReply| {
        reply.reports.iter().for_each(|report| seen.lock().unwrap().clone_from(&report.records))
    });
    me.stdout_of(run, script);
    forger.change("ListReports", move |reply: &mut v1::ListReportsReply| {
        reply
            .reports
            .iter_mut()
            .for_each(|report| report.records.clone_from(&swapped.lock().unwrap()))
    });
    fails("logs good", "", "changed, replaced or truncated");
    forger.change("GetJob", |job: &mut v1::Job| job.array.as_mut().unwrap().trust = None);
    fails("logs good", "", "describes it without its key");
    forger.change("WatchJob", |job: &mut v1::Job| job.array.as_mut().unwrap().trust = None);
    fails("job watch good", "", "describes it without its key");
    forger.change("GetJob", |job: &mut v1::Job| job.id[0] ^= 1);
    fails("fetch good -o got", "", "described another job");

    // The coordinator leaves out the results, and calls a failed job a success.
    forger.change("ListReports", |reply: &mut v1::ListReportsReply| reply.reports.clear());
    fails("fetch good -o got", "", "changed, replaced or truncated");
    forger.change("ListReports", |reply: &mut v1::ListReportsReply| {
        reply.reports.iter_mut().for_each(|report| report.failed = 0)
    });
    assert_eq!(me.run("run --trust self -- sh -c", "exit 42").status, 42);

    // The coordinator denies after a rotation that a volume is encrypted.
    forger.stop();
    me.stdout_of("volume create vault --encrypted", "");
    me.stdout_of("account rotate next.key", "");
    forger.change("ListVolumes", |reply: &mut v1::ListVolumesReply| reply.volumes[0].key = None);
    fails("--key next.key volume put vault lines", "", "describes it without its key");

    forger.stop();
    assert_eq!(me.stdout_of("--key next.key logs good", ""), "HiddenMarker\n");
    assert_eq!(traces(&cluster, "HiddenMarker"), [""; 0]);
}
