//! Decides whether a request that the Hub rejected is retried, and after what delay.

use matrixai_http::retry_after;
use std::time::{Duration, SystemTime};
use ureq::http::HeaderMap;

/// The maximum number of retries of one request.
pub(crate) const RETRIES_MAX: u32 = 5;
/// The delay before the first retry. It doubles each time, up to eight times this value.
pub(crate) const FIRST_PAUSE: Duration = Duration::from_secs(1);
/// The maximum total delay for one request. The Hub's rate limit uses five-minute windows, so this
/// outlasts two of them.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(660);

/// Whether a retry may succeed after this HTTP status. 501 and 505 mean that the server can never
/// fulfil the request.
pub(crate) const fn is_transient(status: u16) -> bool {
    matches!(status, 408 | 429 | 500 | 502..=504 | 506..=599)
}

/// Returns the backoff delay after a transient status, when the request has been retried `retries`
/// times so far.
pub(crate) fn pause(
    first: Duration,
    retries: u32,
    status: u16,
    headers: &HeaderMap,
    now: SystemTime,
) -> Duration {
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    // The hub sends `RateLimit` with every response, but it explains only a 429.
    let reset = text("ratelimit").filter(|_| status == 429).and_then(until_reset);
    (first * (1 << retries.min(3))).max(retry_after(headers, now).max(reset).unwrap_or_default())
}

/// Returns the time until every exhausted quota is renewed. The header lists quotas such as
/// `"resolvers";r=0;t=55`, where `r` is the number of remaining requests and `t` the seconds until
/// the reset.
fn until_reset(header: &str) -> Option<Duration> {
    let exhausted = |quota: &str| {
        let number = |name: &str| {
            quota.split(';').find_map(|part| part.trim().strip_prefix(name)?.parse::<u64>().ok())
        };
        number("t=").filter(|_| number("r=").unwrap_or(0) == 0)
    };
    // The header's seconds until the rate limit resets are rounded down, so wait one second longer.
    header
        .split(',')
        .filter_map(exhausted)
        .max()
        .map(|seconds| Duration::from_secs(seconds.saturating_add(1)))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_and_follow_the_headers() {
        let now = httpdate::parse_http_date("Sun, 06 Nov 1994 08:49:37 GMT").unwrap();
        let seconds = |retries, status, name: &'static str, value: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(name, value.parse().unwrap());
            pause(FIRST_PAUSE, retries, status, &headers, now).as_secs()
        };
        assert_eq!(
            [0, 1, 2, 3, 4].map(|retries| seconds(retries, 503, "retry-after", "soon")),
            [1, 2, 4, 8, 8]
        );
        assert_eq!(seconds(0, 503, "retry-after", "40"), 40);
        assert_eq!(seconds(0, 429, "retry-after", "Sun, 06 Nov 1994 08:50:07 GMT"), 30);
        assert_eq!(seconds(0, 429, "retry-after", "Sun, 06 Nov 1994 08:00:00 GMT"), 1);
        assert_eq!(seconds(0, 429, "ratelimit", r#""api";r=7;t=200, "resolvers"; r=0; t=55"#), 56);
        assert_eq!(seconds(0, 503, "ratelimit", r#""resolvers";r=0;t=55"#), 1);
    }
}
