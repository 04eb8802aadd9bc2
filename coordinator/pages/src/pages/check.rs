//! The audit of a receipt. It runs in the visitor's browser (`static/receipt.js`); the page is only its form.

use crate::{
    frame::{Page, Section},
    html::html,
    parts::{card, heading, note, stack},
    problem::Result,
    visit::Visit,
};

pub(crate) async fn page(_: &Visit) -> Result<Page> {
    let form = html(
        "<form class=\"deed column\" data-audit><label>The receipt of a training<textarea rows=\"8\" class=\"id\" spellcheck=\"false\" required></textarea></label>\
         <button class=\"first\">Check it</button></form><div id=\"findings\" role=\"status\"></div>\
         <noscript><p>This takes JavaScript.</p></noscript>",
        &[],
    );
    let whence = html(
        "Paste the file <code>receipt.json</code> that came with a model, or what <code>matrixai job result JOB --output json</code> prints. \
         To trust no page at all, run <code>matrixai proof verify</code> on the model's folder, or <code>matrixai audit</code> on the whole log.",
        &[],
    );
    let lead =
        "Your browser checks the coordinators' signatures, the money and the proof. The receipt is not sent anywhere.";
    let content = stack([heading("Check a receipt", &lead), card("audit", "Audit", &stack([note(&whence), form]))]);
    Ok(Page::new(Section::Network, "Check a receipt", content).still())
}
