//! Tests of the proxy variables and of the parser for a proxy's response.
#![allow(clippy::unwrap_used)]

use super::*;

/// Returns the address of the proxy that is chosen for a destination, or "direct".
fn route(variables: &[(&str, &str)], to: &str) -> Result<String, InvalidProxy> {
    let variable = |name: &str| Some(variables.iter().find(|(of, _)| *of == name)?.1.to_owned());
    let to = HostPort::parse(to, 7600).unwrap();
    let server = ProxySettings::read(variable, &[]).map_or(Ok(None), |of| of.server_for(&to))?;
    Ok(server.map_or_else(|| "direct".to_owned(), |server| server.address.to_string()))
}

/// Returns seeded random concatenations of pieces.
fn random_texts(pieces: &[&str]) -> impl Iterator<Item = String> {
    let mut state = 1_u64;
    let mut below = move |count: usize| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 33) as usize % count
    };
    (0..20_000).map(move |_| (0..below(8)).map(|_| pieces[below(pieces.len())]).collect())
}

#[test]
fn the_variables_choose_the_proxy() {
    for (variables, expected) in [
        (&[][..], "direct"),
        (&[("HTTPS_PROXY", "")], "direct"),
        (&[("HTTPS_PROXY", "http://p:3128/")], "p:3128"),
        (&[("HTTPS_PROXY", "p")], "p:80"),
        (&[("HTTPS_PROXY", "HTTP://a:b@c@[::2]:1")], "[::2]:1"),
        (&[("HTTPS_PROXY", "upper:1"), ("https_proxy", "lower:1")], "lower:1"),
        (&[("HTTPS_PROXY", "socks5://p:1"), ("no_proxy", "c1.test")], "direct"),
    ] {
        assert_eq!(route(variables, "c1.test").unwrap(), expected, "{variables:?}");
    }
    for url in ["socks5://user:hidden@p:1", "https://p", "http://p/path", "http://", "p:0"] {
        let refusal = route(&[("HTTPS_PROXY", url)], "c1.test").unwrap_err().to_string();
        assert!(refusal.contains("add c1.test to NO_PROXY") && !refusal.contains("hidden"));
    }
}

#[test]
fn only_downloads_fall_back_to_the_other_variables() {
    for (variables, expected) in [
        (&[("ALL_PROXY", "all:1"), ("HTTP_PROXY", "http:1")][..], Some("all:1")),
        (&[("ALL_PROXY", "socks5://all:1"), ("HTTP_PROXY", "plain:1")], Some("plain:1")),
        (&[("ALL_PROXY", "socks5://all:1")], None),
        (&[("ALL_PROXY", "all:1"), ("HTTPS_PROXY", "secure:1")], Some("secure:1")),
    ] {
        let variable =
            |name: &str| Some(variables.iter().find(|(of, _)| *of == name)?.1.to_owned());
        let server = ProxySettings::read(variable, &DOWNLOAD_FALLBACKS).and_then(|of| of.server);
        assert_eq!(server.map(|server| server.address.to_string()).as_deref(), expected);
    }
    assert_eq!(route(&[("ALL_PROXY", "p:1"), ("HTTP_PROXY", "p:1")], "c1.test").unwrap(), "direct");
}

#[test]
fn no_proxy_and_loopback_bypass_the_proxy() {
    for (no_proxy, to, is_direct) in [
        ("", "c1.test", false),
        ("", "localhost", true),
        ("", "[::1]", true),
        ("*", "c1.test", true),
        ("other, TEST", "c1.test.", true),
        (".c1.test", "c1.test", true),
        ("*.test", "c1.test", true),
        ("1.test", "c1.test", false),
        ("c1.test:7600", "c1.test", true),
        ("c1.test:443", "c1.test", false),
        ("192.0.2.1", "192.0.2.1", true),
        ("2.1", "192.0.2.1", false),
        ("192.0.2.0/25", "192.0.2.127", true),
        ("192.0.2.0/25", "192.0.2.128", false),
        ("192.0.2.1/33,::/0", "192.0.2.1", false),
        ("2001:db8::/32", "[2001:db8::1]", true),
        ("2001:DB8:0::1", "[2001:db8::1]", true),
    ] {
        let chosen = route(&[("HTTPS_PROXY", "p:1"), ("NO_PROXY", no_proxy)], to).unwrap();
        assert_eq!(chosen == "direct", is_direct, "{no_proxy} and {to}");
    }
}

#[test]
fn credentials_are_decoded_and_never_printed() {
    let server = ProxyServer::parse("http://us%65r:p%40ss%zz%@p:1").unwrap();
    let encoded = server.credentials.clone().unwrap();
    assert_eq!(STANDARD.decode(&encoded).unwrap(), b"user:p@ss%zz%");
    assert!(!format!("{server:?}").contains(&encoded));
}

#[test]
fn libraries_get_a_url_in_which_every_special_character_is_escaped() {
    for (given, expected) in [
        ("p", "http://p:80"),
        ("u@[::2]:1/", "http://u:@[::2]:1"),
        ("u:#/%40:@p:1", "http://u:%23%2F%40%3A@p:1"),
    ] {
        assert_eq!(ProxyServer::parse(given).unwrap().url, expected);
    }
}

#[test]
fn a_url_has_the_default_port_of_its_scheme() {
    for (url, expected) in [
        ("https://Hub.test/a", "hub.test:443"),
        ("http://user:secret@hub.test", "hub.test:80"),
        ("https://[::1]:5000/v2/", "[::1]:5000"),
    ] {
        assert_eq!(destination(&url.parse().unwrap()).to_string(), expected);
    }
}

#[test]
fn no_variable_can_inject_a_header_or_exclude_an_unrelated_host() {
    let pieces = ["http://", "a", ":", "1", "@", "%", "%0a", "\r\n", "/", "[::1]", ".", ",", "é"];
    let (to, mut accepted) = (HostPort::parse("c1.test:1", 0).unwrap(), 0);
    for text in random_texts(&pieces) {
        assert!(!is_excluded(&text, &to), "{text:?}");
        if let Some(ProxyServer { address, credentials, .. }) = ProxyServer::parse(&text) {
            let sent = format!("{address}{}", credentials.unwrap_or_default());
            assert!(sent.bytes().all(|byte| byte.is_ascii_graphic()), "{text:?}");
            accepted += 1;
        }
    }
    assert!(accepted > 500, "{accepted}");
}

#[tokio::test]
async fn a_response_is_read_up_to_the_end_of_its_head_and_no_further() {
    let mut response = &b"HTTP/1.1 200 Connection established\r\nVia: p\r\n\r\ntunnel"[..];
    assert_eq!((read_status(&mut response).await.unwrap(), response), (200, &b"tunnel"[..]));
    let endless = format!("HTTP/1.1 200 OK\r\n{}", "a".repeat(RESPONSE_BYTES_MAX));
    let refusal = read_status(&mut endless.as_bytes()).await.unwrap_err();
    assert!(refusal.to_string().contains("exceeds"), "{refusal}");

    let (pieces, mut accepted) = (["HTTP/1.1 ", "HTTP/1.0 407", "200", " ", "\r\n\r\n", "é"], 0);
    for text in random_texts(&pieces) {
        let mut rest = text.as_bytes();
        if let Ok(status) = read_status(&mut rest).await {
            let (head, tunnel) = text.split_once("\r\n\r\n").unwrap();
            assert!(head[9..].starts_with(&status.to_string()), "{text:?}");
            assert_eq!(rest, tunnel.as_bytes(), "{text:?}");
            accepted += 1;
        }
    }
    assert!(accepted > 100, "{accepted}");
}
