//! The limits and formulas of delegated keys, projects and closed networks.

use core::net::IpAddr;

/// The first rules version with delegated keys, projects, usage reports and closed networks.
pub const TEAMS_RULES_VERSION: u32 = 7;
/// The domain of the signature with which a key consents to act for an account.
pub const DELEGATED_KEY_DOMAIN: &[u8] = b"MatrixAI/delegated-key/v1";
/// The maximum length of a member's name and of a project's name, in bytes.
pub const LABEL_BYTES_MAX: usize = 64;
/// The maximum number of members of one account.
pub const MEMBERS_MAX: u32 = 20_000;
/// The maximum number of keys of one member.
pub const KEYS_PER_MEMBER_MAX: usize = 16;
/// The maximum number of sellers to which a member can be limited. They must fit into a query.
pub const SELLERS_MAX: usize = 16;
/// The maximum fair-share weight of a member or of a loan.
pub const WEIGHT_MAX: u32 = 1_000;
/// The maximum number of accounts that one action admits.
pub const ADMITTED_MAX: usize = 1_024;
/// The maximum number of jobs that one action cancels.
pub const CANCELLED_MAX: usize = 1_024;
/// The maximum number of jobs, and of volumes, whose data one action deletes.
pub const DELETED_MAX: usize = 32;
/// The maximum length of the portal's URL, in bytes.
const URL_BYTES_MAX: usize = 256;

/// Returns whether a text can name a member or a project.
pub fn is_label(text: &str) -> bool {
    (1..=LABEL_BYTES_MAX).contains(&text.len()) && !text.contains(char::is_control)
}

/// Returns the bytes that a delegated key signs to consent to act for an account.
pub fn delegation_consent(cluster: &[u8], account: &[u8]) -> Vec<u8> {
    [DELEGATED_KEY_DOMAIN, cluster, account].concat()
}

/// Returns whether a URL is an origin to which users can safely send their sign-on.
pub fn is_portal_url(url: &str) -> bool {
    let Some((scheme, authority)) = url.split_once("://") else { return false };
    let (host, port) = match authority.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, port),
        _ => (authority, "443"),
    };
    let bracketed = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let address = bracketed.unwrap_or(host).parse::<IpAddr>().ok();
    let is_name = !host.is_empty()
        && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-'));
    let is_loopback = host == "localhost" || address.is_some_and(|of| of.is_loopback());
    url.len() <= URL_BYTES_MAX
        && (is_name || bracketed.is_some() && address.is_some())
        && port.bytes().all(|byte| byte.is_ascii_digit())
        && port.parse::<u16>().is_ok()
        && (scheme == "https" || scheme == "http" && is_loopback)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_portal_is_an_https_origin_or_on_loopback() {
        let good = [
            "https://login.example.org",
            "https://10.0.0.1:8443",
            "https://[2001:db8::1]",
            "http://127.0.0.1:7620",
            "http://[::1]:7620",
            "http://localhost:7620",
        ];
        let bad = [
            "http://login.example.org",
            "http://localhost.example.org",
            "http://localhost:80@example.org",
            "https://example.org/path",
            "https://example.org; script-src *",
            "https://example.org:+1",
            "https://",
            "javascript://localhost",
        ];
        assert_eq!(good.map(is_portal_url), [true; 6]);
        assert_eq!(bad.map(is_portal_url), [false; 8]);
    }
}
