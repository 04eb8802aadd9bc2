//! Tests of a real relay and real endpoints on loopback.
#![allow(clippy::unwrap_used)]

use super::{Relay, RelayGrant, RelaySettings};
use crate::{
    endpoint::{Endpoint, EndpointKey, RelayRoute},
    resolver::SystemResolver,
    resumable::resumable,
};
use futures::{SinkExt as _, StreamExt as _};
use iroh::{RelayUrl, SecretKey, dns::DnsResolver};
use iroh_relay::{
    client::{Client, ClientBuilder},
    protos::relay::{ClientToRelayMsg, Datagrams, RelayToClientMsg},
    tls::{CaTlsConfig, default_provider},
};
use matrixai_transport::Dialer;
use std::{
    net::TcpListener,
    time::{Duration, Instant},
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// Starts a relay whose tickets have two letters, for the account and for the ticket's id.
async fn relay(account_bytes_per_s: u32) -> Relay {
    let settings = RelaySettings {
        listener: TcpListener::bind("127.0.0.1:0").unwrap(),
        tls: None,
        account_bytes_per_s: account_bytes_per_s.try_into().unwrap(),
        files_max: 300,
    };
    let authorise = |ticket: &str| match *ticket.as_bytes() {
        [account, ticket] => Some(RelayGrant { account: [account; 20], ticket: [ticket; 16] }),
        _ => None,
    };
    Relay::start(settings, authorise).await.unwrap()
}

fn route(relay: &Relay, ticket: &str) -> RelayRoute {
    let url = format!("http://127.0.0.1:{}", relay.port());
    RelayRoute { url, discovery_port: 0, ticket: ticket.to_owned() }
}

async fn endpoint(relay: &Relay) -> (Endpoint, [u8; 32]) {
    let key = EndpointKey::generate();
    let public = key.public();
    (Endpoint::bind(key, &route(relay, "a1"), &Dialer::default()).await.unwrap(), public)
}

/// Connects to the relay without QUIC, so that no packet can take a direct path.
async fn raw_client(relay: &Relay, ticket: &str, key: &SecretKey) -> Option<Client> {
    let url: RelayUrl = route(relay, ticket).url.parse().unwrap();
    let tls = CaTlsConfig::default().client_config(default_provider()).unwrap();
    let builder = ClientBuilder::new(url, key.clone(), DnsResolver::custom(SystemResolver));
    let mut client = builder.tls_client_config(tls).auth_token(ticket).connect().await.ok()?;
    round_trip(&mut client).await;
    Some(client)
}

/// Waits until the relay has handled everything that the client has sent.
async fn round_trip(client: &mut Client) {
    client.send(ClientToRelayMsg::Ping([7; 8])).await.unwrap();
    while !matches!(client.next().await.unwrap().unwrap(), RelayToClientMsg::Pong(_)) {}
}

async fn send(client: &mut Client, to: &SecretKey, data: &[u8]) {
    let (dst_endpoint_id, datagrams) = (to.public(), Datagrams::from(data));
    client.send(ClientToRelayMsg::Datagrams { dst_endpoint_id, datagrams }).await.unwrap();
}

#[tokio::test]
async fn two_endpoints_meet_at_the_relay_and_a_stranger_is_refused() {
    let relay = relay(u32::MAX).await;
    let ((client, client_key), (server, server_key)) =
        (endpoint(&relay).await, endpoint(&relay).await);
    let (stranger, addresses) = (endpoint(&relay).await.0, server.addresses());
    assert!(addresses.iter().all(|address| address.ip().is_loopback()), "{addresses:?}");
    let ((mut ours, our_carrier), (mut theirs, their_carrier)) = (resumable(), resumable());
    let serving = async { server.accept(&client_key).await?.carry(&their_carrier).await };
    let connecting = async {
        let intrusion =
            async { stranger.connect(&server_key, &addresses).await?.carry(&resumable().1).await };
        assert!(intrusion.await.is_err());
        client.connect(&server_key, &[]).await?.carry(&our_carrier).await
    };
    let talking = async move {
        ours.write_all(b"hello").await?;
        drop(ours);
        let mut text = String::new();
        theirs.read_to_string(&mut text).await.map(|_| text)
    };
    assert_eq!(tokio::try_join!(serving, connecting, talking).unwrap().2, "hello");
}

#[tokio::test]
async fn a_ticket_admits_only_the_parties_of_one_link() {
    let relay = relay(u32::MAX).await;
    assert!(raw_client(&relay, "forged", &SecretKey::generate()).await.is_none());
    let mut clients = Vec::new();
    for _ in 0..5 {
        clients.extend(raw_client(&relay, "a1", &SecretKey::generate()).await);
    }
    assert_eq!(clients.len(), 4);
    assert!(raw_client(&relay, "a2", &SecretKey::generate()).await.is_some());
}

#[tokio::test]
async fn packets_stay_within_their_account() {
    let (relay, key) = (relay(u32::MAX).await, SecretKey::generate());
    let mut recipient = raw_client(&relay, "a1", &key).await.unwrap();
    for ticket in ["b1", "a1"] {
        let mut sender = raw_client(&relay, ticket, &SecretKey::generate()).await.unwrap();
        send(&mut sender, &key, ticket.as_bytes()).await;
        round_trip(&mut sender).await;
    }
    let first = loop {
        if let RelayToClientMsg::Datagrams { datagrams, .. } =
            recipient.next().await.unwrap().unwrap()
        {
            break datagrams.contents;
        }
    };
    assert_eq!(&first[..], b"a1");
}

#[tokio::test]
async fn the_streams_of_an_account_share_its_rate() {
    let (relay, nobody) = (relay(2_000_000).await, SecretKey::generate());
    let mut clients = Vec::new();
    for ticket in ["a1", "a1", "a2", "a2", "a3", "a3", "a4", "a4"] {
        clients.push(raw_client(&relay, ticket, &SecretKey::generate()).await.unwrap());
    }
    // At a quarter of the rate, 600 kB take 0.9 s after the burst. At the full rate they would take
    // 0.05 s.
    let started = Instant::now();
    for _ in 0..20 {
        send(&mut clients[0], &nobody, &[0; 30_000]).await;
    }
    round_trip(&mut clients[0]).await;
    assert!(started.elapsed() > Duration::from_millis(600), "{:?}", started.elapsed());
}

#[tokio::test]
async fn a_plaintext_relay_must_be_on_loopback() {
    let route =
        |url: &str| RelayRoute { url: url.to_owned(), discovery_port: 0, ticket: "".into() };
    for url in ["http://192.0.2.1:1", "https://127.0.0.1:1", "nonsense"] {
        let bound = Endpoint::bind(EndpointKey::generate(), &route(url), &Dialer::default()).await;
        assert!(bound.is_err(), "{url}");
    }
}
