//! Tests the web site over plain HTTP: pages, JSON, metrics, live updates and refused requests.

use crate::founded::{Cluster, TIMEOUT, until};
use matrixai_proto::{
    envelope::Signer,
    v1::{CreatePool, EnrolMachine, Inventory, PublishListing, command::Kind},
};
use prost::Message as _;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpStream,
};

pub(crate) struct HttpReply {
    pub(crate) status: u16,
    head: String,
    pub(crate) body: String,
}

async fn request(address: &str, method: &str, path: &str, body: &[u8]) -> HttpReply {
    let asked = async {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let head = format!(
            "{method} {path} HTTP/1.1\r\nhost: {address}\r\ncontent-length: {}\r\nconnection: \
             close\r\n\r\n",
            body.len()
        );
        stream.write_all(&[head.as_bytes(), body].concat()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        answer
    };
    let answer = tokio::time::timeout(TIMEOUT, asked).await.unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    HttpReply { status, head: head.to_lowercase(), body: body.to_owned() }
}

/// Sends a GET request for a path.
pub(crate) async fn get(address: &str, path: &str) -> HttpReply {
    request(address, "GET", path, &[]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_json_and_metrics_of_a_new_cluster() {
    let cluster = Cluster::bootstrap(|_| {}).await;
    cluster.account().await;
    let web = cluster.web(0);
    for (path, expected) in [
        ("/network", "Network &lt;i&gt;services&lt;/i&gt;"),
        ("/", "Rent the next free machine"),
        ("/machines", "No machine has been enrolled yet."),
        ("/market/", "No machines are on offer at the moment."),
        ("/jobs", "No job has been submitted yet."),
        ("/pools", "No pool has been created yet."),
        ("/catalog", "Nothing is on sale yet."),
        ("/drilling", "No campaign has been published yet."),
    ] {
        let page = get(web, path).await;
        assert_eq!(page.status, 200, "{path}");
        assert!(page.body.contains(expected), "{path}: {}", page.body);
        for header in [
            "content-type: text/html; charset=utf-8",
            "content-security-policy: default-src 'none'; script-src 'self'",
            "x-content-type-options: nosniff",
            "referrer-policy: same-origin",
            "cache-control: no-store",
        ] {
            assert!(page.head.contains(header), "{path} has no {header}: {}", page.head);
        }
    }
    for path in [
        "/api/status",
        "/api/machines",
        "/api/offers",
        "/api/jobs",
        "/api/accounts",
        "/api/drilling",
    ] {
        let answer = get(web, path).await;
        assert_eq!(answer.status, 200, "{path}");
        let value: serde_json::Value = serde_json::from_str(&answer.body).unwrap();
        assert!(value["now_ms"].as_u64().unwrap() > 0, "{path}: {value}");
    }
    until("the account in this coordinator's JSON", async || {
        let accounts: serde_json::Value =
            serde_json::from_str(&get(web, "/api/accounts").await.body).unwrap();
        accounts["accounts"]
            .as_array()
            .unwrap()
            .iter()
            .any(|row| row["balance"] == "50" && row["role"] == "user")
    })
    .await;
    let metrics = get(web, "/metrics").await;
    assert!(metrics.head.contains("text/plain"), "{}", metrics.head);
    for name in [
        "matrixai_applied_index ",
        "matrixai_term ",
        "matrixai_role{role=",
        "matrixai_artifacts_bytes_max ",
    ] {
        assert!(metrics.body.contains(name), "{name}: {}", metrics.body);
    }
    for path in ["/static/style.css", "/static/site.js"] {
        assert_eq!(get(web, path).await.status, 200);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pool_page_shows_its_admission_query_as_text() {
    let cluster = Cluster::bootstrap(|_| {}).await;
    let (operator, _) = cluster.account().await;
    let pool = CreatePool {
        name: "lab".to_owned(),
        price_per_hour: "500000000".to_owned(),
        fee_bp: 250,
        admission: "region == \"<i>\"".to_owned(),
        duration_max_s: 3_600,
    };
    assert_eq!(cluster.submit(&operator, vec![Kind::CreatePool(pool)]).await[0].code, 0);
    let web = cluster.web(0);
    until("the pool is listed", async || get(web, "/pools").await.body.contains("/pools/lab"))
        .await;
    let page = get(web, "/pools/lab").await.body;
    assert!(
        page.contains("2.5 %") && page.contains("region ==") && !page.contains("<i>"),
        "{page}"
    );
    assert_eq!(get(web, "/pools/other").await.status, 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_catalog_has_pages_and_shows_a_sellers_words_as_text() {
    let cluster = Cluster::bootstrap(|_| {}).await;
    let (seller, _) = cluster.account().await;
    let publish = |number| {
        let [kind, description, licence, price] =
            ["data", "<i>Maps", "<i>MIT", "0"].map(str::to_owned);
        let (name, manifest, vault) = (format!("maps-{number}"), vec![1; 32], vec![1; 16]);
        Kind::PublishListing(Box::new(PublishListing {
            name,
            kind,
            description,
            licence,
            price,
            manifest,
            vault,
            ..Default::default()
        }))
    };
    let last =
        hex::encode(&cluster.submit(&seller, (100..=200).map(publish).collect()).await[99].id);
    let (web, next) = (cluster.web(0), format!("/catalog?after={last}"));
    until("the first page is full", async || get(web, "/catalog").await.body.contains(&next)).await;
    let rest = get(web, &next).await.body;
    assert!(
        rest.contains("maps-200") && !rest.contains("maps-199") && !rest.contains("<i>"),
        "{rest}"
    );
    let page = get(web, &format!("/catalog/{last}")).await.body;
    assert!(
        page.contains("Maps") && page.contains("catalog download") && !page.contains("<i>"),
        "{page}"
    );
    assert_eq!(get(web, &format!("/catalog/{}", "0".repeat(40))).await.status, 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_take_no_bodies() {
    let cluster = Cluster::start(1, |_| {}).await;
    let web = cluster.web(0);
    for method in ["POST", "PUT", "DELETE", "PATCH", "OPTIONS"] {
        for path in ["/", "/api/status", "/nowhere"] {
            let answer = request(web, method, path, &[]).await;
            assert_eq!(answer.status, 405, "{method} {path}");
            assert!(answer.head.contains("allow: get, head"), "{}", answer.head);
        }
    }
    assert_eq!(get(web, "/nowhere").await.status, 404);
    assert_eq!(get(web, &format!("/{}", "a".repeat(3_000))).await.status, 414);
    let head = request(web, "HEAD", "/static/style.css", &[]).await;
    assert_eq!((head.status, head.body.as_str()), (200, ""));
}

#[tokio::test(flavor = "multi_thread")]
async fn before_there_is_a_cluster_pages_say_so() {
    let cluster = Cluster::start(1, |_| {}).await;
    let page = get(cluster.web(0), "/").await;
    assert_eq!(page.status, 503);
    assert!(page.body.contains("matrixai cluster init"), "{}", page.body);
    let status: serde_json::Value =
        serde_json::from_str(&get(cluster.web(0), "/api/status").await.body).unwrap();
    assert_eq!(status["role"], "uninitialised");
    assert_eq!(get(cluster.web(0), "/api/jobs").await.status, 503);
    assert_eq!(get(cluster.web(0), "/metrics").await.status, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_ids_are_not_found() {
    let cluster = Cluster::bootstrap(|_| {}).await;
    for id in ["zz", "%3Cscript%3E", &"ab".repeat(20), "..%2f..%2fnode.key"] {
        let page = get(cluster.web(0), &format!("/jobs/{id}")).await;
        assert_eq!(page.status, 404, "{id}");
        assert!(!page.body.contains("coordinator 0"), "{}", page.body);
        assert!(!page.body.contains("<script>"), "{}", page.body);
        assert_eq!(get(cluster.web(0), &format!("/api/jobs/{id}")).await.status, 404, "{id}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn many_machines_are_paginated() {
    let cluster = Cluster::bootstrap(|_| {}).await;
    let (owner, account) = cluster.account().await;
    let possession = [b"MatrixAI/enrol/v1".as_slice(), &cluster.id, &account].concat();
    let enrol = |_| {
        let key = Signer::generate().unwrap();
        let inventory = Some(Inventory {
            cpu_model: "<script>".repeat(16),
            cores: 1,
            ram_bytes: 1 << 30,
            ..Inventory::default()
        });
        let (machine_key, possession) =
            (key.public_key().to_vec(), key.sign_raw(&possession).to_vec());
        Kind::EnrolMachine(EnrolMachine { machine_key, possession, inventory })
    };
    let envelope = cluster.commands(&owner, (0..130).map(enrol).collect()).encode_to_vec();
    // Submit to every coordinator, including the followers. The envelope is executed once.
    let mut answers = Vec::new();
    for place in 0..3 {
        let answer = request(cluster.web(place), "POST", "/api/submit", &envelope).await;
        answers.push(serde_json::from_str::<serde_json::Value>(&answer.body).unwrap());
    }
    assert!(
        answers[0]["outcomes"][129]["name"] == "done"
            && answers.iter().all(|answer| *answer == answers[0]),
        "{answers:?}"
    );
    let forged = [&envelope[..envelope.len() - 1], &[!envelope[envelope.len() - 1]]].concat();
    assert_eq!(request(cluster.web(0), "POST", "/api/submit", &forged).await.status, 403);
    assert_eq!(request(cluster.web(0), "POST", "/api/submit", b"nonsense").await.status, 400);

    let web = cluster.web(0);
    until("all machines in this coordinator's view", async || {
        get(web, "/machines").await.body.contains("1 to 25 of 130")
    })
    .await;
    let last = get(web, "/machines?page=6").await.body;
    assert!(
        last.len() < 20_000
            && last.contains("126 to 130 of 130")
            && last.matches("<script").count() == 1,
        "{last}"
    );
    assert!(get(web, "/machines?page=4294967295").await.body.contains("past the end of the list"));
    let paged: serde_json::Value =
        serde_json::from_str(&get(web, "/api/machines?page=2").await.body).unwrap();
    assert_eq!((paged["machines"].as_array().unwrap().len(), &paged["total"]), (30, &130.into()));
    let id = answers[0]["outcomes"][0]["id"].as_str().unwrap();
    assert!(get(web, &format!("/machines/{}/", id[..10].to_uppercase())).await.body.contains(id));
    let unknown = get(web, "/api/nowhere").await;
    assert!(unknown.status == 404 && unknown.head.contains("application/json"), "{}", unknown.head);
}

#[tokio::test(flavor = "multi_thread")]
async fn events_reach_an_open_page_and_end_with_the_coordinator() {
    let mut cluster = Cluster::bootstrap(|_| {}).await;
    let address = cluster.web(1).to_owned();
    let mut stream = TcpStream::connect(&address).await.unwrap();
    stream
        .write_all(format!("GET /live HTTP/1.1\r\nhost: {address}\r\n\r\n").as_bytes())
        .await
        .unwrap();
    let mut lines = BufReader::new(stream).lines();
    let mut next = async |wanted: &str| {
        let found = async {
            while let Some(line) = lines.next_line().await.unwrap() {
                if line.contains(wanted) {
                    return line;
                }
            }
            panic!("the stream ended before {wanted}");
        };
        tokio::time::timeout(TIMEOUT, found).await.unwrap()
    };
    next("text/event-stream").await;
    next("retry:").await;
    let (_, id) = cluster.account().await;
    let event = next("account.created").await;
    let event: serde_json::Value =
        serde_json::from_str(event.strip_prefix("data: ").unwrap()).unwrap();
    assert_eq!(event["subject"], hex::encode(id));
    // An open stream must not delay the coordinator's shutdown.
    tokio::time::timeout(TIMEOUT, cluster.stop(1)).await.unwrap();
}
