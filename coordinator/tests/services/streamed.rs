//! Tests submitting many envelopes over one stream. Each gets its own response, independently of
//! the others.

use crate::{
    common::submit_somewhere,
    founded::{Cluster, TIMEOUT},
};
use matrixai_proto::{
    envelope::Signer,
    v1::{
        CreateAccount, Envelope, RecoverAccount, StreamReply, SubmitRequest, Transfer,
        command::Kind, ledger_client::LedgerClient,
    },
};
use std::collections::{BTreeMap, BTreeSet};
use tonic::Code;

fn transfer(to: &[u8], amount: u64) -> Kind {
    Kind::Transfer(Transfer {
        to: to.to_vec(),
        amount: amount.to_string(),
        memo: String::new(),
        open: false,
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn each_envelope_of_a_stream_has_its_own_answer() {
    let cluster = Cluster::bootstrap(|_| {}).await;
    let ((payer, _), (_, payee)) = (cluster.account().await, cluster.account().await);
    let good = cluster.commands(&payer, vec![transfer(&payee, 3), transfer(&payee, 4)]);
    let half = cluster.commands(&payer, vec![transfer(&payee, 5), transfer(&payee, u64::MAX)]);
    let stranger = cluster.commands(&Signer::generate().unwrap(), vec![transfer(&payee, 1)]);
    let mut forged = cluster.commands(&payer, vec![transfer(&payee, 1)]);
    forged.signature[0] ^= 1;
    let all = [&good, &half, &stranger, &forged, &good].map(Clone::clone);

    // Use the responses of a single term, because during a leader change it is unknown which
    // coordinator responds.
    let answers = loop {
        let term = cluster.term().await;
        let mut answers = Vec::new();
        for at in 0..3 {
            let requests = all.clone().map(|envelope| SubmitRequest { envelope: Some(envelope) });
            let mut client = LedgerClient::new(cluster.channel(at));
            let stream =
                client.submit_stream(tokio_stream::iter(requests)).await.unwrap().into_inner();
            answers.push(tokio::time::timeout(TIMEOUT, collect(stream)).await.unwrap());
        }
        if term.is_some() && cluster.term().await == term {
            break answers;
        }
    };
    let mut indices = BTreeSet::new();
    for answers in answers {
        assert_eq!(
            answers.len(),
            all.len(),
            "every envelope is answered, and then the stream ends"
        );
        let by_id: BTreeMap<_, _> =
            answers.iter().map(|answer| (answer.command_id.clone(), answer)).collect();
        let of = |envelope: &matrixai_proto::v1::Envelope| by_id[&envelope.command_id];
        assert_eq!(of(&forged).code, Code::Unauthenticated as u32);
        // A follower responds that it is not the leader, unless it already knows the envelope's
        // outcome.
        if answers.iter().any(|answer| answer.code == Code::FailedPrecondition as u32) {
            continue;
        }
        let done = of(&good);
        indices.insert(done.index);
        assert!(done.index > 0 && done.commands == 2 && done.notable.is_empty(), "{done:?}");
        assert_eq!(done.key, payer.public_key());
        let refused = |answer: &StreamReply| -> Vec<(u32, String)> {
            let name =
                |placed: &matrixai_proto::v1::PlacedOutcome| placed.outcome.clone().unwrap().name;
            answer.notable.iter().map(|placed| (placed.place, name(placed))).collect()
        };
        assert_eq!(refused(of(&half)), [(1, "insufficient_funds".to_owned())]);
        assert_eq!(refused(of(&stranger)), [(0, "unknown_signer".to_owned())]);
        let twice = answers.iter().filter(|answer| answer.command_id == good.command_id);
        assert_eq!(
            twice.map(|answer| answer.index).collect::<Vec<_>>(),
            [done.index; 2],
            "decided once"
        );
    }
    assert_eq!(indices.len(), 1, "the leader answers, and whoever knows says the same");
}

async fn collect(mut answers: tonic::Streaming<StreamReply>) -> Vec<StreamReply> {
    let mut all = Vec::new();
    while let Some(answer) = answers.message().await.unwrap() {
        all.push(answer);
    }
    all
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_signers_add_little_to_the_log() {
    const BURST: usize = 6;
    const OPENINGS: usize = 40;
    let limits = matrixai_coordinator::UnknownKeyLimits { per_s: 1, burst: BURST as u32 };
    let cluster = Cluster::bootstrap(|config| config.strangers = limits).await;
    let (payer, payee) = cluster.account().await;
    let stranger = || Signer::generate().unwrap();
    let open = |recovery_key: &[u8]| {
        Kind::CreateAccount(CreateAccount { recovery_key: recovery_key.to_vec() })
    };
    let recover = RecoverAccount {
        account: payee.clone(),
        new_key: vec![9; 32],
        possession: vec![0; 64],
        ..RecoverAccount::default()
    };
    let answer = async |envelope: Envelope| {
        let reply = submit_somewhere(&cluster.addresses(), &envelope).await;
        (reply.index > 0, reply.outcomes[0].name.clone())
    };
    let refused = [
        (vec![transfer(&payee, 1)], "unknown_signer"),
        (vec![transfer(&payee, 1), open(&[])], "unknown_signer"),
        (vec![Kind::RecoverAccount(recover)], "not_recovery_key"),
        (vec![open(&[1])], "malformed"),
        ([vec![open(&[])], vec![transfer(&payee, 1); 4]].concat(), "malformed"),
    ];
    for (kinds, name) in refused {
        assert_eq!(answer(cluster.commands(&stranger(), kinds)).await, (false, name.to_owned()));
    }
    let mut opened = 1;
    for _ in 0..OPENINGS {
        match answer(cluster.commands(&stranger(), vec![open(&[])])).await {
            (true, name) if name == "done" => opened += 1,
            other => assert_eq!(other, (false, "rate_limited".to_owned())),
        }
    }
    assert!((BURST..OPENINGS).contains(&opened), "{opened} accounts were opened");
    // Envelopes from existing accounts are not delayed by the rate limit on unknown signers.
    for _ in 0..OPENINGS {
        assert_eq!(
            answer(cluster.commands(&payer, vec![transfer(&payee, 1)])).await.1,
            "self_transfer"
        );
    }
}
