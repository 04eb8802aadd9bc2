//! `portal`, which runs the service for single sign-on and notifications, and manages its people.

use super::CliContext;
use crate::{args::PortalCommand, output, stdin};
use matrixai_client::{Error, Result, format::count};
use matrixai_platform::signals::{Hangup, StopSignals};
use matrixai_portal::{
    Portal, Settings,
    people::{self, Erased, Membership, MembershipStatus, Person, Readmission},
};
use matrixai_protocol::calendar::format_utc;
use serde_json::{Value, json};
use std::sync::Arc;

pub(crate) async fn run(context: &CliContext, subcommand: PortalCommand) -> Result<()> {
    match subcommand {
        PortalCommand::Serve { config, exit_with_parent } => {
            if exit_with_parent {
                stdin::exit_when_stdin_closes();
            }
            serve(context, &Settings::read(&config.config)?).await
        }
        PortalCommand::People { config } => list(context, &Settings::read(&config.config)?),
        PortalCommand::Erase { person, config } => {
            erase(context, &Settings::read(&config.config)?, &person).await
        }
        PortalCommand::Readmit { person, config, all: _ } => {
            let settings = Settings::read(&config.config)?;
            let Readmission { readmitted, skipped } =
                people::readmit(&settings, context.client().await?, person.as_deref()).await?;
            for (Person { label, name, .. }, team) in &skipped {
                output::note(&format!(
                    "{label} ({}) was skipped, because the team {team} has revoked this person individually. `matrixai portal readmit {label}` lifts that revocation.",
                    output::one_line(name)
                ));
            }
            let value =
                readmitted.iter().map(|(of, team)| json!({ "member": of.label, "team": team }));
            output::show(context.format, &value.collect(), || match readmitted.as_slice() {
                [] if !skipped.is_empty() => "Nobody was readmitted.".to_owned(),
                [] => "There was no revocation to lift.".to_owned(),
                all => all
                    .iter()
                    .map(|(of, team)| {
                        format!("{} can sign on to the team {team} again.\n", of.label)
                    })
                    .collect(),
            });
            Ok(())
        }
    }
}

async fn serve(context: &CliContext, settings: &Settings) -> Result<()> {
    let log = Arc::new(|text: &str| output::note(&output::one_line(text)));
    let portal = Portal::start(settings, context.client().await?, log).await?;
    // The signals are caught before the address is printed, so that a script may send them at once.
    let mut signals =
        StopSignals::listen(Hangup::Leave).map_err(|error| Error::local("catch signals", error))?;
    let (url, address) = (&portal.url, portal.address.to_string());
    output::show(context.format, &json!({ "url": url, "address": address }), || {
        format!(
            "The portal listens at {address}. Users find it after `matrixai admin portal {url}`."
        )
    });
    let stop = async {
        signals.recv().await;
    };
    portal.run(stop).await
}

fn list(context: &CliContext, settings: &Settings) -> Result<()> {
    let people = people::list(settings)?;
    let teams =
        |person: &Person| Vec::from_iter(person.memberships.iter().map(|of| of.team.clone()));
    let statuses = |person: &Person| -> Value {
        person.memberships.iter().map(|of| (of.team.clone(), of.status.as_str())).collect()
    };
    let marked = |Membership { team, status, .. }: &Membership| match status {
        MembershipStatus::Member => team.clone(),
        MembershipStatus::Left => format!("{team} (left)"),
        MembershipStatus::Revoked => format!("{team} (revoked)"),
        MembershipStatus::RevokedWithPortalKey => format!("{team} (revoked with the portal's key)"),
    };
    let value: Value = (people.iter())
        .map(|of| json!({ "member": of.label, "name": of.name, "email": of.email, "teams": teams(of), "team_status": statuses(of), "signed_on_ms": of.signed_on_ms }))
        .collect();
    output::show(context.format, &value, || {
        if people.is_empty() {
            return "Nobody has signed on yet.".to_owned();
        }
        let row = |of: &Person| {
            vec![
                of.label.clone(),
                of.name.clone(),
                of.email.clone(),
                Vec::from_iter(of.memberships.iter().map(marked)).join(", "),
                format_utc(of.signed_on_ms),
            ]
        };
        output::table(
            &["member", "name", "e-mail", "teams", "last sign-on"],
            &Vec::from_iter(people.iter().map(row)),
        )
    });
    Ok(())
}

async fn erase(context: &CliContext, settings: &Settings, person: &str) -> Result<()> {
    let Erased { label, subscriptions, revoked, not_revoked } =
        people::erase(settings, context.client().await?, person).await?;
    let value = json!({ "member": label, "subscriptions": subscriptions, "revoked": revoked, "not_revoked": not_revoked });
    output::show(context.format, &value, || {
        let subscriptions = count(subscriptions as u64, "subscription");
        let Some(label) = &label else {
            return format!(
                "The portal has deleted {subscriptions} of this address. No person was erased, because nobody has signed on with this address. `matrixai portal people` lists the people."
            );
        };
        let mut text = format!(
            "The portal has deleted the name and the address of {label}, and {subscriptions}."
        );
        for team in &revoked {
            text += &format!("\nThe member was revoked in the team {team}. Its jobs go on.");
        }
        for team in &not_revoked {
            text += &format!(
                "\nThe team {team} is no longer configured, so it must run `matrixai access revoke {label}` itself."
            );
        }
        text
    });
    Ok(())
}
