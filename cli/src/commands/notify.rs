//! `notify`, which manages the signer's subscriptions at the cluster's portal.

use super::CliContext;
use crate::{args::NotifyCommand, output};
use matrixai_client::{Error, Result, money::parse_mai};
use matrixai_portal::{
    PortalClient,
    api::{NotifyReply, NotifyRequest, SubscriptionView, Target},
};
use serde_json::{Value, json};

pub(crate) async fn run(context: &CliContext, subcommand: NotifyCommand) -> Result<()> {
    let request = match subcommand {
        NotifyCommand::Add { webhook, email, on, balance_below } => NotifyRequest::Add {
            target: webhook
                .map_or_else(|| Target::Email(email.unwrap_or_default()), Target::Webhook),
            topics: on,
            balance_below: balance_below
                .as_deref()
                .map(parse_mai)
                .transpose()?
                .map(|units| units.to_string()),
        },
        NotifyCommand::Confirm { code } => NotifyRequest::Confirm { code },
        NotifyCommand::List => NotifyRequest::List,
        NotifyCommand::Test { id } => NotifyRequest::Test { id },
        NotifyCommand::Remove { id } => NotifyRequest::Remove { id },
    };
    let (client, signer) = (context.client().await?, context.signer()?);
    let NotifyReply { subscriptions, secret } =
        PortalClient::of(&client).await?.notify(&client, &signer, &request).await?;
    let first = || {
        subscriptions
            .first()
            .ok_or_else(|| Error::refused("the portal's reply names no subscription"))
    };
    let text = match request {
        NotifyRequest::List => {
            output::show(context.format, &subscriptions.iter().map(to_json).collect(), || {
                table(&subscriptions)
            });
            return Ok(());
        }
        NotifyRequest::Add { .. } => added(first()?, secret.as_deref()),
        NotifyRequest::Confirm { .. } => {
            "The address is confirmed, and gets notifications from now on.".to_owned()
        }
        NotifyRequest::Test { .. } => {
            "The test message is queued. `matrixai notify list` shows whether it has arrived."
                .to_owned()
        }
        NotifyRequest::Remove { .. } => "The subscription was removed.".to_owned(),
    };
    let mut value = to_json(first()?);
    if let Some(secret) = secret {
        value["secret"] = json!(secret);
    }
    output::show(context.format, &value, || text);
    Ok(())
}

fn added(subscription: &SubscriptionView, secret: Option<&str>) -> String {
    let advice = match secret {
        Some(secret) => format!("secret  {secret}\nThe receiver verifies messages with this secret, which is not shown again."),
        None if subscription.confirmed => format!("`matrixai notify test {}` sends a test message.", subscription.id),
        None => "The address gets an e-mail with a code. Run `matrixai notify confirm CODE` within a day.".to_owned(),
    };
    format!("id      {}\non      {}\n{advice}", subscription.id, topics(subscription))
}

fn table(subscriptions: &[SubscriptionView]) -> String {
    if subscriptions.is_empty() {
        return "You have no subscriptions. `matrixai notify add` adds one.".to_owned();
    }
    let row = |of: &SubscriptionView| {
        let (channel, receiver) = receiver(of);
        let receiver = receiver.map_or_else(|| format!("({channel})"), str::to_owned);
        let counts = [of.pending, of.delivered, of.dropped].map(|count| count.to_string());
        [[of.id.clone(), of.member.clone(), receiver, topics(of)].as_slice(), &counts].concat()
    };
    let header = ["id", "member", "receiver", "on", "waiting", "delivered", "dropped"];
    let mut text = output::table(&header, &Vec::from_iter(subscriptions.iter().map(row)))
        .trim_end()
        .to_owned();
    for of in subscriptions {
        if let Some(error) = &of.last_error {
            text += &format!(
                "\nThe last attempt of {} has failed: {}.",
                of.id,
                output::one_line(error)
            );
        } else if !of.confirmed {
            text +=
                &format!("\nThe address of {} waits for `matrixai notify confirm CODE`.", of.id);
        }
    }
    text
}

fn to_json(of: &SubscriptionView) -> Value {
    let (channel, receiver) = receiver(of);
    json!({
        "id": of.id, "member": of.member, "channel": channel, "receiver": receiver, "on": of.topics,
        "balance_below": of.balance_below, "confirmed": of.confirmed, "waiting": of.pending,
        "delivered": of.delivered, "dropped": of.dropped, "last_error": of.last_error,
    })
}

/// Returns the channel's name, and the URL or the address unless the portal has withheld it.
fn receiver(subscription: &SubscriptionView) -> (&'static str, Option<&str>) {
    let (channel, text) = match &subscription.target {
        Target::Webhook(url) => ("webhook", url),
        Target::Email(address) => ("email", address),
    };
    (channel, Some(text.as_str()).filter(|text| !text.is_empty()))
}

fn topics(subscription: &SubscriptionView) -> String {
    Vec::from_iter(subscription.topics.iter().map(|topic| topic.as_str())).join(",")
}
