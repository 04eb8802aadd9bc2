//! How a form becomes a signed envelope: signed here by the keeper, or handed to the browser's wallet, which sends it back signed.

use crate::{
    answer,
    deeds::{self, Deed},
    form::Form,
    host::Keeper,
    problem::{Problem, Result, sentence},
    visit::Visit,
};
use actix_web::{
    HttpResponse,
    http::{StatusCode, header},
    web::{self, Bytes, Payload},
};
use matrixai_proto::{envelope, v1};
use prost::Message as _;
use serde_json::json;
use std::time::Duration;

/// Largest form, and largest envelope from a browser, bytes: one command of the largest kind.
const BODY_BYTES_MAX: usize = envelope::COMMAND_BYTES_MAX + 1_024;
/// A client must have sent it by then.
const BODY_WAIT: Duration = Duration::from_secs(10);
/// Fewest characters of a password for a key.
pub(crate) const PASSWORD_CHARS_MIN: usize = 8;

/// `POST /do/DEED`.
pub(crate) async fn deed(visit: &Visit, body: Payload) -> Result<HttpResponse> {
    let form = form(body).await?;
    let Deed { commands, linked, next } = deeds::of(visit, visit.part("deed"), &form).await?;
    let commands = commands.into_iter().map(|kind| v1::Command { kind: Some(kind) }).collect();
    let payload = v1::Batch { commands, linked }.encode_to_vec();
    let Some(keeper) = &visit.site.keeper else {
        if !answer::wants_json(&visit.request) {
            return Err(Problem::wrong(
                "Your key signs in your browser, which takes JavaScript. `matrixai open` works without.",
            ));
        }
        let draft = json!({ "payload": hex::encode(payload), "expires_ms": visit.expires_ms(), "next": next });
        return Ok(HttpResponse::Ok().json(draft));
    };
    if visit.part("deed") == deeds::OPEN_ACCOUNT {
        keeper.make_key().map_err(Problem::wrong)?;
    }
    // The ledger decides an envelope once, however often it comes. So a form that comes again gets the same envelope.
    let identity = form.identity(visit.request.path())?;
    let mut signed = visit.site.signed.lock().await;
    let envelope = signed.get(&identity).or_else(|| visit.seal(envelope::COMMANDS, payload));
    let envelope = envelope.ok_or_else(|| Problem::wrong("Open an account first."))?;
    signed.insert(identity, envelope.clone());
    drop(signed);
    let unknown = |status: tonic::Status| Problem {
        status: StatusCode::SERVICE_UNAVAILABLE,
        sentence: format!(
            "{} Press the button again to learn whether it was done: it is done once at most.",
            sentence(status.message())
        ),
    };
    let outcomes = visit.site.gateway.submit(envelope).await.map_err(unknown)?.outcomes;
    // What follows the first command is a bonus, such as test money for a new account.
    match outcomes.first().filter(|outcome| outcome.code != 0) {
        None => Ok(answer::onward(&visit.request, &next)),
        Some(refused) => {
            // Whoever has put the cause right may try again. What has expired may have been done in its time.
            if refused.name != "expired" {
                visit.site.signed.lock().await.remove(&identity);
            }
            Err(Problem::wrong(told(refused)))
        }
    }
}

/// `POST /api/submit`: the bytes of an envelope in, its outcomes out. The signature is all the authority that it needs.
pub(crate) async fn submit(visit: &Visit, body: Payload) -> Result<HttpResponse> {
    let envelope = v1::Envelope::decode(bytes(body).await?);
    let envelope = envelope.map_err(|_| Problem::wrong("The body must be the bytes of an Envelope."))?;
    let reply = visit.site.gateway.submit(envelope).await.map_err(|status| match status.code() {
        // A leader has lost its office.
        tonic::Code::FailedPrecondition => tonic::Status::unavailable(status.message()),
        _ => status,
    })?;
    let outcome = |of: &v1::Outcome| json!({ "code": of.code, "name": of.name, "detail": of.detail, "id": hex::encode(&of.id), "told": told(of) });
    let outcomes: Vec<_> = reply.outcomes.iter().map(outcome).collect();
    Ok(HttpResponse::Ok().json(json!({ "index": reply.index, "outcomes": outcomes })))
}

/// `POST /key/backup` and `POST /key/restore`: the keeper's key out and in, under a password.
pub(crate) async fn key(visit: &Visit, body: Payload) -> Result<HttpResponse> {
    keeper(visit)?;
    let (form, site) = (form(body).await?, visit.site.clone());
    let restores = match visit.part("deed") {
        "backup" if form.raw("password").chars().count() < PASSWORD_CHARS_MIN => {
            return Err(Problem::wrong(format!("A password has at least {PASSWORD_CHARS_MIN} characters.")));
        }
        "backup" if form.raw("password") != form.raw("again") => {
            return Err(Problem::wrong("The two passwords differ."));
        }
        deed @ ("backup" | "restore") => deed == "restore",
        _ => return Err(Problem::absent("There is no such page.")),
    };
    // Making a key of a password is meant to take a while.
    let done = web::block(move || {
        let (keeper, password) = (site.keeper.as_ref()?, form.raw("password"));
        Some(if restores {
            keeper.restore(form.text("backup"), password).map(|()| None)
        } else {
            keeper.backup(password).map(Some)
        })
    });
    let done = done.await.ok().flatten().unwrap_or_else(|| Err("the program is ending".to_owned()));
    Ok(match done.map_err(|why| Problem::wrong(sentence(&why)))? {
        None => answer::onward(&visit.request, "/account"),
        Some(backup) => {
            let name = format!("attachment; filename=\"matrixai-{}.key\"", hex::encode(visit.own_id()));
            HttpResponse::Ok()
                .content_type("text/plain")
                .insert_header((header::CONTENT_DISPOSITION, name))
                .body(backup)
        }
    })
}

/// The keeper, for what only he does.
///
/// # Errors
/// On a coordinator.
pub(crate) fn keeper(visit: &Visit) -> Result<&dyn Keeper> {
    visit.site.keeper.as_deref().ok_or_else(|| Problem::absent("Only the pages of `matrixai open` do this."))
}

/// The form that a body is.
///
/// # Errors
/// Where it is too large, or does not come.
pub(crate) async fn form(body: Payload) -> Result<Form> {
    Ok(Form::parse(&String::from_utf8_lossy(&bytes(body).await?)))
}

async fn bytes(body: Payload) -> Result<Bytes> {
    let refused = |status, sentence: String| Err(Problem { status, sentence });
    match tokio::time::timeout(BODY_WAIT, body.to_bytes_limited(BODY_BYTES_MAX)).await {
        Ok(Ok(Ok(bytes))) => Ok(bytes),
        Ok(Err(_)) => refused(StatusCode::PAYLOAD_TOO_LARGE, format!("At most {BODY_BYTES_MAX} bytes are taken here.")),
        Ok(Ok(Err(_))) | Err(_) => refused(StatusCode::REQUEST_TIMEOUT, "The request did not arrive whole.".to_owned()),
    }
}

/// What a visitor is told of a refusal; empty for what was done.
fn told(outcome: &v1::Outcome) -> String {
    match outcome.name.as_str() {
        "insufficient_funds" => {
            "Your balance does not cover this. My account shows what there is, and what is set aside.".to_owned()
        }
        "unknown_signer" => "This key has no account on this network: open one under My account.".to_owned(),
        "faucet_daily" => "You have had all the test money that one account gets in 24 hours.".to_owned(),
        "linked_refused" => "Nothing was done, since something has changed meanwhile: load the page again.".to_owned(),
        "expired" => {
            "This was sent too long ago. My account shows whether it was done then; if not, load the page again."
                .to_owned()
        }
        _ => sentence(&outcome.detail),
    }
}
