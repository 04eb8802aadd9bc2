//! Turns a submitted form into a signed envelope. Under `matrixai open` the server signs it. On a
//! coordinator the payload goes to the browser's wallet, which signs and submits it.

use crate::{
    actions::{self, FormAction},
    form::Form,
    host::LocalAgent,
    problem::{PageError, Result, sentence},
    request_context::RequestContext,
    response,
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

/// The maximum size of a form or an envelope from a browser, in bytes. It allows one command of the
/// largest kind.
const BODY_BYTES_MAX: usize = envelope::COMMAND_BYTES_MAX + 1_024;
/// The time limit for receiving a request body.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);
/// The minimum length of the password that encrypts a signing key, in characters.
pub(crate) const PASSWORD_CHARS_MIN: usize = 8;

/// Handles `POST /do/ACTION`. Under `matrixai open`, the handler signs and submits the form's
/// commands. On a coordinator, it returns them for the browser to sign.
pub(crate) async fn perform_action(
    context: &RequestContext,
    body: Payload,
) -> Result<HttpResponse> {
    let form = form(body).await?;
    let FormAction { commands, linked, next } =
        actions::build(context, context.path_param("deed"), &form).await?;
    let commands = commands.into_iter().map(|kind| v1::Command { kind: Some(kind) }).collect();
    let payload = v1::Batch { commands, linked, project: form.project()? }.encode_to_vec();
    let Some(local_agent) = &context.site.agent else {
        if !response::wants_json(&context.request) {
            return Err(PageError::bad_request(
                "Signing with the key in your browser requires JavaScript. Enable it, or use \
                 `matrixai open`, which works without it.",
            ));
        }
        let terms = actions::terms(context, context.path_param("deed"), &form);
        let draft = json!({ "payload": hex::encode(payload), "expires_ms": context.expires_ms(), "next": next, "terms": terms });
        return Ok(HttpResponse::Ok().json(matrixai_views::sorted(draft)));
    };
    if context.path_param("deed") == actions::OPEN_ACCOUNT {
        local_agent.create_key().map_err(PageError::bad_request)?;
        // A closed network must admit the new key's account first, and the next page shows its id.
        if context.is_excluded() && context.key.is_none() {
            return Ok(response::redirect(&context.request, &next));
        }
    }
    // The ledger executes an envelope only once, so reusing the envelope makes a resubmitted form
    // idempotent.
    let identity = form.idempotency_key(context.request.path())?;
    let mut signed = context.site.signed.lock().await;
    let envelope = signed.get(&identity).or_else(|| context.seal(envelope::COMMANDS, payload));
    let envelope = envelope.ok_or_else(|| PageError::bad_request("Open an account first."))?;
    signed.insert(identity, envelope.clone());
    drop(signed);
    let unknown = |status: tonic::Status| PageError {
        status: StatusCode::SERVICE_UNAVAILABLE,
        message: format!(
            "{} Press the button again to find out whether the action succeeded. It will not be \
             performed twice.",
            sentence(status.message())
        ),
    };
    let outcomes = context.site.gateway.submit(envelope).await.map_err(unknown)?.outcomes;
    // Only the first command decides the result. Later ones are optional extras, such as test money
    // for a new account.
    match outcomes.first().filter(|outcome| outcome.code != 0) {
        None => Ok(response::redirect(&context.request, &next)),
        // The new key needs a pay-in first, and the account's page now shows its address.
        Some(refused)
            if refused.name == "account_unfunded"
                && context.key.is_none()
                && context.genesis.backing.is_some() =>
        {
            Ok(response::redirect(&context.request, "/account"))
        }
        Some(refused) => {
            // Forget the envelope, so that the user can retry after fixing the cause. An expired
            // envelope is kept because it may have been executed before it expired.
            if refused.name != "expired" {
                context.site.signed.lock().await.remove(&identity);
            }
            Err(PageError::bad_request(refusal_message(refused)))
        }
    }
}

/// Handles `POST /api/submit`, which takes an encoded envelope and returns its outcomes. The
/// envelope's signature is the only authorisation needed.
pub(crate) async fn submit(context: &RequestContext, body: Payload) -> Result<HttpResponse> {
    let envelope = v1::Envelope::decode(read_body(body, BODY_BYTES_MAX).await?);
    let envelope = envelope.map_err(|_| {
        PageError::bad_request("The request body must be a protobuf-encoded Envelope.")
    })?;
    let reply =
        context.site.gateway.submit(envelope).await.map_err(|status| match status.code() {
            // The coordinator has lost its leadership, so the client should retry.
            tonic::Code::FailedPrecondition => tonic::Status::unavailable(status.message()),
            _ => status,
        })?;
    let outcome = |of: &v1::Outcome| json!({ "code": of.code, "name": of.name, "detail": of.detail, "id": hex::encode(&of.id), "told": refusal_message(of) });
    let outcomes: Vec<_> = reply.outcomes.iter().map(outcome).collect();
    let answer = json!({ "index": reply.index, "outcomes": outcomes });
    Ok(HttpResponse::Ok().json(matrixai_views::sorted(answer)))
}

/// Handles `POST /key/backup` and `POST /key/restore`, which export and import the local key,
/// encrypted with a password.
pub(crate) async fn key(context: &RequestContext, body: Payload) -> Result<HttpResponse> {
    local_agent(context)?;
    let (form, site) = (form(body).await?, context.site.clone());
    let restores = match context.path_param("deed") {
        "backup" if form.raw("password").chars().count() < PASSWORD_CHARS_MIN => {
            return Err(PageError::bad_request(format!(
                "The password must have at least {PASSWORD_CHARS_MIN} characters."
            )));
        }
        "backup" if form.raw("password") != form.raw("again") => {
            return Err(PageError::bad_request("The two passwords do not match."));
        }
        perform_action @ ("backup" | "restore") => perform_action == "restore",
        _ => return Err(PageError::not_found("There is no such page.")),
    };
    // Password-based key derivation is deliberately slow, so it runs on a blocking thread.
    let done = web::block(move || {
        let (local_agent, password) = (site.agent.as_ref()?, form.raw("password"));
        Some(if restores {
            local_agent.restore(form.text("backup"), password).map(|()| None)
        } else {
            local_agent.backup(password).map(Some)
        })
    });
    let done =
        done.await.ok().flatten().unwrap_or_else(|| Err("the program is shutting down".to_owned()));
    Ok(match done.map_err(|reason| PageError::bad_request(sentence(&reason)))? {
        None => response::redirect(&context.request, "/account"),
        Some(backup) => {
            let name =
                format!("attachment; filename=\"matrixai-{}.key\"", hex::encode(context.own_id()));
            HttpResponse::Ok()
                .content_type("text/plain")
                .insert_header((header::CONTENT_DISPOSITION, name))
                .body(backup)
        }
    })
}

/// Returns the local agent, for features that only `matrixai open` provides.
///
/// # Errors
/// Fails when a coordinator serves the site.
pub(crate) fn local_agent(context: &RequestContext) -> Result<&dyn LocalAgent> {
    context.site.agent.as_deref().ok_or_else(|| {
        PageError::not_found(
            "This feature is only available in the pages served by `matrixai open`.",
        )
    })
}

/// Reads the request body and parses it as a form.
///
/// # Errors
/// Fails if the body is too large or does not arrive in time.
pub(crate) async fn form(body: Payload) -> Result<Form> {
    form_within(body, BODY_BYTES_MAX).await
}

/// Reads a form whose body may have up to `bytes_max` bytes.
///
/// # Errors
/// Fails like [`form`].
pub(crate) async fn form_within(body: Payload, bytes_max: usize) -> Result<Form> {
    Ok(Form::parse(&String::from_utf8_lossy(&read_body(body, bytes_max).await?)))
}

async fn read_body(body: Payload, bytes_max: usize) -> Result<Bytes> {
    let refused = |status, sentence: String| Err(PageError { status, message: sentence });
    match tokio::time::timeout(BODY_TIMEOUT, body.to_bytes_limited(bytes_max)).await {
        Ok(Ok(Ok(read_body))) => Ok(read_body),
        Ok(Err(_)) => refused(
            StatusCode::PAYLOAD_TOO_LARGE,
            format!("The request body exceeds the limit of {bytes_max} bytes."),
        ),
        Ok(Ok(Err(_))) | Err(_) => refused(
            StatusCode::REQUEST_TIMEOUT,
            "The request was incomplete or timed out. Try again.".to_owned(),
        ),
    }
}

/// Returns the user-facing message for a refused command, or an empty string for a successful one.
fn refusal_message(outcome: &v1::Outcome) -> String {
    match outcome.name.as_str() {
        "insufficient_funds" => "Your balance does not cover this. The page My account shows your \
                                 available and reserved funds."
            .to_owned(),
        "unknown_signer" => {
            "This key has no account on this network. Open one on the page My account.".to_owned()
        }
        "faucet_daily" => "You have reached the limit of test money per account for 24 hours. Try \
                           again later."
            .to_owned(),
        "linked_refused" => "Nothing was changed, because the page was out of date. Reload the \
                             page and try again."
            .to_owned(),
        "expired" => "This request has expired. Check My account to see whether it succeeded \
                      earlier. If it did not, reload the page and try again."
            .to_owned(),
        _ => sentence(&outcome.detail),
    }
}
