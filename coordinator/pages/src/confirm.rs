//! The confirmation page shown under `matrixai open` before money is sent, withdrawn or redirected, or a
//! member is revoked. On a coordinator, the browser's wallet asks for confirmation instead.

use crate::{
    components::{self, card, heading, paragraph, stack},
    form::Form,
    html::{Html, html},
    layout::{Page, Section},
    problem::{PageError, Result},
    request_context::RequestContext,
    response, signing,
    widgets::{self, ButtonStyle},
    withdrawal_form::{self, WithdrawalForm},
};
use actix_web::{HttpResponse, web::Payload};
use matrixai_protocol::money;

/// Returns the URL to which a form that needs confirmation is submitted.
pub(crate) fn action(context: &RequestContext, action_name: &str) -> String {
    format!("/{}/{action_name}", if context.site.agent.is_some() { "confirm" } else { "do" })
}

/// Handles `POST /confirm/ACTION`, which describes the form's effect and shows a button to confirm
/// it. Nothing is signed here.
pub(crate) async fn page(context: &RequestContext, body: Payload) -> Result<HttpResponse> {
    signing::local_agent(context)?;
    let question = question(context, context.path_param("deed"), &signing::form(body).await?)?;
    let content = stack([
        heading("Confirm", &"Nothing has been done yet."),
        card("confirm", "Confirm", &question),
    ]);
    Ok(response::page(context, &Page::new(Section::Account, "Confirm", content).without_refresh()))
}

fn question(context: &RequestContext, action_name: &str, form: &Form) -> Result<Html> {
    let account = || form.id("account").map(|id| components::full_id(&id));
    let (text, button) = match action_name {
        "send" => {
            let amount = money::exact(form.amount("amount")?);
            let text = html(
                "Send <b>{} MAI</b> to account {}? A payment cannot be undone.",
                &[&amount, &account()?],
            );
            (text, format!("Yes, send {amount} MAI"))
        }
        withdrawal_form::ACTION => {
            let withdrawal = WithdrawalForm::parse(&context.genesis, form)?;
            let amount = money::exact(withdrawal.amount);
            let text = html(
                "Withdraw <b>{} MAI</b> to the address <span class=\"id\">{}</span>? {} A withdrawal \
                 cannot be undone.",
                &[&amount, &withdrawal.receiver.to_string(), &withdrawal.terms()],
            );
            (text, format!("Yes, withdraw {amount} MAI"))
        }
        "payout" => {
            let to = match form.text("account") {
                "" => html("this account", &[]),
                _ => html("account {}", &[&account()?]),
            };
            (
                html("Pay all future earnings of your machines to {}?", &[&to]),
                "Yes, pay them there".to_owned(),
            )
        }
        "revoke" => {
            let text = html(
                "Revoke the member <b>{}</b>, and all members that it has added? Their keys can \
                 never be used again. Their jobs and rentals continue until you stop them.",
                &[&form.raw("member")],
            );
            (text, "Yes, revoke".to_owned())
        }
        _ => return Err(PageError::not_found("There is no such page.")),
    };
    let hidden: Vec<(&str, &str)> = form.fields().filter(|(name, _)| *name != "once").collect();
    Ok(stack([
        paragraph(&text),
        widgets::form(
            &format!("/do/{action_name}"),
            &hidden,
            &Html::default(),
            (ButtonStyle::Danger, &button),
        ),
        html(
            "<p><a href=\"/account{}\">Cancel</a></p>",
            &[&(action_name == "revoke").then_some("/members")],
        ),
    ]))
}
