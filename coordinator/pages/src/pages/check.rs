//! The form for verifying a receipt. The verification itself runs in the visitor's browser
//! (`static/receipt.js`).

use crate::{
    components::{card, heading, note, stack},
    html::html,
    layout::{Page, Section},
    problem::Result,
    request_context::RequestContext,
};

pub(crate) async fn page(_: &RequestContext) -> Result<Page> {
    let form = html(
        "<form class=\"deed column\" data-audit><label>Receipt of a training job<textarea \
         rows=\"8\" class=\"id\" spellcheck=\"false\" required></textarea></label><button \
         class=\"first\">Verify</button></form><div id=\"findings\" \
         role=\"status\"></div><noscript><p>Verification requires JavaScript.</p></noscript>",
        &[],
    );
    let instructions = html(
        "Paste the file <code>receipt.json</code> that came with a model, or the output of \
         <code>matrixai job result JOB --output json</code>. To verify without trusting this \
         page, run <code>matrixai proof verify</code> on the model's directory, or <code>matrixai \
         audit</code> on the whole log.",
        &[],
    );
    let lead = "Your browser verifies the coordinators' signatures, the payments and the proof of \
                training. The receipt is not sent anywhere.";
    let content = stack([
        heading("Check a receipt", &lead),
        card("audit", "Audit", &stack([note(&instructions), form])),
    ]);
    Ok(Page::new(Section::Network, "Check a receipt", content).without_refresh())
}
