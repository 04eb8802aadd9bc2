//! Tests of the text form of tokens, and of the issuer's rules for redeeming them.
#![allow(clippy::unwrap_used)]

use super::{
    Issuer, JoinToken, LIFETIME_DEFAULT, LIFETIME_MAX, NodeAddresses, TokenStore,
    files::ManagedFiles, store::VALID_TOKENS_MAX,
};
use matrixai_proto::{
    envelope::{JOIN, Signer},
    v1::{Envelope, JoinClaim},
};
use matrixai_protocol::philox::Draw;
use matrixai_transport::{HostPort, node_name};
use prost::Message as _;
use std::time::Duration;
use tempfile::TempDir;

const HOUR_MS: u64 = 3_600_000;

/// An issuer's data directory, and the TLS key that its tests ask it to certify.
struct Fixture {
    data: TempDir,
    store: TokenStore,
    tls_key: Vec<u8>,
}

impl Fixture {
    fn new() -> Self {
        let data = tempfile::tempdir().unwrap();
        let files = ManagedFiles::of(data.path());
        files.create_authority().unwrap();
        let tls_key = files.public_key().unwrap();
        let node = NodeAddresses { key: "00".repeat(32), grpc: "c1:1".into(), web: "c1:2".into() };
        let issuer = Issuer { node, ca: files.ca, fingerprint: [9; 32], cluster_size: 3 };
        Self { store: TokenStore::create(data.path(), issuer).unwrap(), data, tls_key }
    }

    fn token(&self) -> JoinToken {
        self.store.issue(LIFETIME_DEFAULT, 0).unwrap()
    }

    fn request(&self, host: &str) -> JoinClaim {
        JoinClaim {
            tls_key: self.tls_key.clone(),
            grpc: format!("{host}:1"),
            web: format!("{host}:2"),
            hosts: vec![host.to_owned()],
        }
    }

    /// Redeems a token in a newly opened store, as the service does.
    fn redeem(&self, token: &JoinToken, claim: &Envelope, now_ms: u64) -> Result<String, String> {
        let store = TokenStore::open(self.data.path()).unwrap();
        store.redeem(&token.secret, claim, now_ms).map_err(|error| error.to_string())
    }
}

fn signed(token: &JoinToken, node: u8, request: &JoinClaim) -> Envelope {
    let signer = Signer::from_seed([node; 32]).unwrap();
    signer.seal(token.id(), JOIN, [0; 16], 0, request.encode_to_vec())
}

#[test]
fn a_token_works_for_one_request_until_it_expires() {
    let fixture = Fixture::new();
    let (token, request) = (fixture.token(), fixture.request("c2"));
    let first = signed(&token, 2, &request);
    assert!(fixture.redeem(&token, &first, HOUR_MS).unwrap_err().contains("has expired"));
    assert_eq!(fixture.store.user_of(&token).unwrap(), None);

    assert!(fixture.redeem(&token, &first, HOUR_MS - 1).unwrap().contains("BEGIN CERTIFICATE"));
    assert_eq!(fixture.store.user_of(&token).unwrap().unwrap().grpc, "c2:1");
    assert!(fixture.redeem(&token, &first, 1).is_ok(), "a lost reply can be requested again");
    for other in [signed(&token, 3, &request), signed(&token, 2, &fixture.request("c3"))] {
        assert!(fixture.redeem(&token, &other, 1).unwrap_err().contains("already been used"));
    }
    let unknown = JoinToken { secret: [0; 16], ..token };
    let refusal = fixture.redeem(&unknown, &signed(&unknown, 2, &request), 1).unwrap_err();
    assert!(refusal.contains("not known"), "{refusal}");
}

#[test]
fn an_invalid_request_gets_no_certificate_and_does_not_use_the_token() {
    let fixture = Fixture::new();
    let (token, valid) = (fixture.token(), fixture.request("c2"));
    let with_hosts = |hosts: Vec<String>| signed(&token, 2, &JoinClaim { hosts, ..valid.clone() });
    for (claim, reason) in [
        (with_hosts(vec![node_name(&[1; 32]).to_uppercase()]), "for the host"),
        (with_hosts(vec!["*.example.org".to_owned()]), "for the host"),
        (with_hosts(vec![]), "at least one host"),
        (with_hosts(vec!["c2".to_owned(); 9]), "more than 8 hosts"),
        (with_hosts(vec!["a".repeat(5_000)]), "exceeds"),
        (signed(&token, 2, &JoinClaim { tls_key: vec![], ..valid.clone() }), "P-256"),
        (signed(&token, 2, &JoinClaim { grpc: "c2:1@a".into(), ..valid.clone() }), "host:port"),
        (signed(&token, 2, &fixture.request("c1")), "of the token's issuer"),
        (signed(&fixture.token(), 2, &valid), "not signed for this token"),
        (Envelope { key: signed(&token, 3, &valid).key, ..signed(&token, 2, &valid) }, "signature"),
    ] {
        let refusal = fixture.redeem(&token, &claim, 1).unwrap_err();
        assert!(refusal.contains(reason), "{reason}: {refusal}");
    }
    fixture.redeem(&token, &signed(&token, 2, &valid), 1).unwrap();
}

#[test]
fn a_later_token_replaces_a_coordinator_with_the_same_key_or_address() {
    let fixture = Fixture::new();
    for (now_ms, node, host) in [(1, 2, "typo"), (2, 3, "c3"), (3, 2, "c2"), (4, 4, "c3")] {
        let token = fixture.token();
        fixture.redeem(&token, &signed(&token, node, &fixture.request(host)), now_ms).unwrap();
    }
    let nodes = fixture.store.coordinators().unwrap();
    assert_eq!(nodes.iter().map(|node| &node.grpc).collect::<Vec<_>>(), ["c1:1", "c2:1", "c3:1"]);
    assert_eq!(nodes[2].key, hex::encode(Signer::from_seed([4; 32]).unwrap().public_key()));
}

#[test]
fn the_number_and_the_lifetime_of_tokens_are_limited() {
    let fixture = Fixture::new();
    assert!(fixture.store.issue(LIFETIME_MAX + Duration::from_secs(1), 0).is_err());
    for _ in 0..VALID_TOKENS_MAX {
        fixture.token();
    }
    let refusal = fixture.store.issue(LIFETIME_DEFAULT, HOUR_MS - 1).unwrap_err();
    assert!(refusal.to_string().contains("the limit"), "{refusal}");
    fixture.store.issue(LIFETIME_MAX, 1_000 * HOUR_MS).unwrap();
    let files = std::fs::read_dir(fixture.data.path().join("tokens")).unwrap().count();
    assert_eq!(files, 2, "only the issuer's description and the new token remain");
}

#[test]
fn a_token_survives_its_text_form_and_any_damage_is_detected() {
    let mut draw = Draw::new(&[1; 32], 0);
    for host in ["c1.example.org", "192.0.2.1", "2001:db8::1", &"a".repeat(253)] {
        for _ in 0..200 {
            let token = JoinToken {
                issuer: HostPort { host: host.to_owned(), port: 1 + draw.below(65_535) as u16 },
                fingerprint: std::array::from_fn(|_| draw.below(256) as u8),
                secret: std::array::from_fn(|_| draw.below(256) as u8),
            };
            let text = token.reveal();
            assert!(!format!("{token:?}").contains(&format!("{:?}", token.secret)));
            assert_eq!(JoinToken::parse(&format!(" {text}\n")), Some(token));

            let at = draw.below(text.len() as u64) as usize;
            let other = if text[at..].starts_with('A') { "B" } else { "A" };
            let changed = format!("{}{other}{}", &text[..at], &text[at + 1..]);
            assert_eq!((JoinToken::parse(&text[..at]), JoinToken::parse(&changed)), (None, None));
        }
    }
}
