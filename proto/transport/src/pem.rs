//! The PEM encoding of a certificate (RFC 7468).

use base64::{Engine as _, engine::general_purpose::STANDARD};

/// The number of bytes that fill a line of 64 characters.
const LINE_BYTES: usize = 48;

/// Encodes a certificate (DER) as PEM.
pub fn certificate_pem(der: &[u8]) -> String {
    let lines: String = der.chunks(LINE_BYTES).map(|line| STANDARD.encode(line) + "\n").collect();
    format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
}
