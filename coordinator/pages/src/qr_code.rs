//! QR codes as inline SVG.

use crate::html::{Html, html};
use qrcode::{Color, QrCode};

/// The width of the light margin that scanners need around a code, in modules.
const QUIET_ZONE: usize = 4;

/// Renders text as a QR code that is black on white in both colour schemes, because many scanners cannot read
/// an inverted one. Returns `None` if the text is too long.
pub(crate) fn qr_code(label: &str, text: &str) -> Option<Html> {
    let code = QrCode::new(text).ok()?;
    let (width, modules) = (code.width(), code.into_colors());
    let dark = modules.iter().enumerate().filter(|(_, colour)| **colour == Color::Dark);
    let path: String = dark
        .map(|(at, _)| format!("M{} {}h1v1h-1z", at % width + QUIET_ZONE, at / width + QUIET_ZONE))
        .collect();
    let side = width + 2 * QUIET_ZONE;
    Some(html(
        "<svg class=\"qr\" role=\"img\" aria-label=\"{}\" viewBox=\"0 0 {} {}\" \
         shape-rendering=\"crispEdges\"><rect width=\"{}\" height=\"{}\" fill=\"#fff\"></rect><path \
         fill=\"#000\" d=\"{}\"></path></svg>",
        &[&label, &side, &side, &side, &side, &path],
    ))
}
