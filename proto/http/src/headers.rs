//! Reads the headers of responses.

use std::time::{Duration, SystemTime};
use ureq::http::{HeaderMap, Response};

/// Returns the first value of a header, if it is ASCII text.
pub fn header<'a, B>(response: &'a Response<B>, name: &str) -> Option<&'a str> {
    response.headers().get(name)?.to_str().ok()
}

/// Returns the delay that `Retry-After` asks for, which is a number of seconds or a date (RFC 9110,
/// section 10.2.3). Returns `None` if the header is missing or malformed, or if its date has passed.
/// The caller must limit the delay.
pub fn retry_after(headers: &HeaderMap, now: SystemTime) -> Option<Duration> {
    let value = headers.get("retry-after")?.to_str().ok()?.trim();
    match value.parse() {
        Ok(seconds) => Some(Duration::from_secs(seconds)),
        Err(_) => httpdate::parse_http_date(value).ok()?.duration_since(now).ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_seconds_or_a_date() {
        let read = |value: &str| {
            let mut headers = HeaderMap::new();
            headers.insert("retry-after", value.parse().unwrap());
            retry_after(&headers, SystemTime::UNIX_EPOCH + Duration::from_secs(10))
                .map(|delay| delay.as_secs())
        };
        assert_eq!([" 7", "Thu, 01 Jan 1970 00:01:00 GMT"].map(read), [Some(7), Some(50)]);
        assert_eq!(["Thu, 01 Jan 1970 00:00:01 GMT", "-1", "soon", ""].map(read), [None; 4]);
    }
}
