//! Reads the site's cookies.

use actix_web::{HttpRequest, http::header};

/// Returns the name of one of the site's cookies. The name includes the port, because browsers
/// share cookies across a host's ports but store keys per port.
pub(crate) fn cookie_name(request: &HttpRequest, name: &str) -> String {
    let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
    let port = host.and_then(|host| host.rsplit_once(':')?.1.parse::<u16>().ok());
    format!("{name}{}", port.map(|port| port.to_string()).unwrap_or_default())
}

/// Returns the hex-decoded value of one of the site's cookies.
pub(crate) fn cookie(request: &HttpRequest, name: &str) -> Option<Vec<u8>> {
    let name = cookie_name(request, name);
    let lines = request.headers().get_all(header::COOKIE).filter_map(|line| line.to_str().ok());
    let mut cookies =
        lines.flat_map(|line| line.split(';')).filter_map(|cookie| cookie.trim().split_once('='));
    hex::decode(cookies.find(|(of, _)| *of == name)?.1).ok()
}
