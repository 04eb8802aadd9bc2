//! The question before money is sent or redirected under `matrixai open`. On a coordinator's pages the browser's wallet asks it.

use crate::{
    acting, answer,
    form::Form,
    frame::{Page, Section},
    html::{Html, html},
    money,
    parts::{self, card, heading, paragraph, stack},
    problem::{Problem, Result},
    visit::Visit,
    widgets::{self, Weight},
};
use actix_web::{HttpResponse, web::Payload};

/// Where the form of a payment is sent first.
pub(crate) fn action(visit: &Visit, deed: &str) -> String {
    format!("/{}/{deed}", if visit.site.keeper.is_some() { "confirm" } else { "do" })
}

/// `POST /confirm/DEED`: says what the form would do, and offers the button that does it. Nothing is signed here.
pub(crate) async fn page(visit: &Visit, body: Payload) -> Result<HttpResponse> {
    acting::keeper(visit)?;
    let question = question(visit.part("deed"), &acting::form(body).await?)?;
    let content = stack([heading("Confirm", &"Nothing has been done yet."), card("confirm", "Confirm", &question)]);
    Ok(answer::page(visit, &Page::new(Section::Account, "Confirm", content).still()))
}

fn question(deed: &str, form: &Form) -> Result<Html> {
    let account = || form.id("account").map(|id| parts::whole_id(&id));
    let (text, button) = match deed {
        "send" => {
            let amount = money::exact(form.amount("amount")?);
            let text = html("Send <b>{} MAI</b> to account {}? A payment cannot be undone.", &[&amount, &account()?]);
            (text, format!("Yes, send {amount} MAI"))
        }
        "payout" => {
            let to = match form.text("account") {
                "" => html("this account", &[]),
                _ => html("account {}", &[&account()?]),
            };
            (html("Pay all future earnings of your machines to {}?", &[&to]), "Yes, pay them there".to_owned())
        }
        _ => return Err(Problem::absent("There is no such page.")),
    };
    let hidden: Vec<(&str, &str)> = form.fields().filter(|(name, _)| *name != "once").collect();
    Ok(stack([
        paragraph(&text),
        widgets::form(&format!("/do/{deed}"), &hidden, &Html::default(), (Weight::Grave, &button)),
        html("<p><a href=\"/account\">Cancel</a></p>", &[]),
    ]))
}
