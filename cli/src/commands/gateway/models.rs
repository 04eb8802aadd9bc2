//! `gateway add`, `list`, `set` and `remove`.

use super::{
    service::terms_of,
    versions::{
        Loading, POLL_INTERVAL, await_loading, local_version, version_with, with_absolute_paths,
    },
};
use crate::{
    args::{AddModelArgs, ModelMarketArgs, SetModelArgs},
    commands::CliContext,
    language::{line, market, rented::RentedModel},
    output::{self, Format},
};
use matrixai_client::encryption::TrustOptions;
use matrixai_client::{Error, Result, catalog::royalty_limit};
use matrixai_gateway::{
    GatewayDirectory, GatewaySettings, ModelEntry, ModelState, RentalEntry, models_table, now_ms,
};
use matrixai_infer::FleetPlan;
use matrixai_protocol::money::rounded;
use serde_json::json;
use std::time::{Duration, Instant};

const REPLICAS_MAX_DEFAULT: u16 = 4;
/// The time for which `set` waits until a running gateway has applied a budget.
const CHANGE_WAIT: Duration = Duration::from_secs(10);

pub(super) async fn add(
    context: &CliContext,
    directory: &GatewayDirectory,
    args: &AddModelArgs,
) -> Result<()> {
    let trust = trust_of(context, args);
    if !args.served.here
        && args.market.daily_budget.is_none()
        && !args.market.own_machines
        && !trust.is_only_self()
    {
        return Err(Error::usage(
            "give --daily-budget to rent machines, --own-machines to use yours, or --here to run the model on the gateway's host",
        ));
    }
    let mut entry = ModelEntry {
        added_ms: now_ms(),
        updated_ms: 0,
        options: with_absolute_paths(args.served.options())?,
        version: None,
        aliases: args.aliases.clone(),
        price: args.price.unwrap_or(0),
        rental: None,
    };
    directory.settings()?.unwrap_or_default().check_names_free(&entry.names())?;
    if args.served.here {
        entry.version = Some(local_version(&entry.options)?);
    } else if !plan(context, args, &mut entry).await? {
        return Ok(());
    }
    let settings = directory.change(|settings| {
        settings.models.push(entry.clone());
        Ok(settings.clone())
    })?;
    let name = &entry.options.name;
    warn_about_budgets(&settings, name);
    let (loading, value) = await_loading(directory, &entry).await?;
    let text = match loading {
        Loading::Failed(reason) => {
            let text =
                format!("the model was added, but the running gateway cannot load it: {reason}");
            return Err(Error::refused(text)
                .named("load_failed")
                .with_hint("; the gateway keeps trying until `gateway remove`"));
        }
        Loading::Pending => {
            format!("The model {name} was added, and the gateway is still loading it.")
        }
        Loading::NotRunning => {
            format!("The model {name} was added, and is served once `matrixai gateway` runs.")
        }
        Loading::Done => format!("The gateway serves the model {name}."),
    };
    output::show(context.format, &value, || text);
    Ok(())
}

/// Warns if a key that may use this model has a budget that does not limit the model's cost.
fn warn_about_budgets(settings: &GatewaySettings, name: &str) {
    let Some(model) = settings.models.iter().find(|of| of.options.name == name) else { return };
    let mut keys = settings.keys.iter().filter(|key| !key.is_revoked());
    if keys.any(|key| key.limits.daily_budget.is_some() && key.may_use(model))
        && let Some(warning) = model.budget_warning()
    {
        output::note(&warning);
    }
}

/// Plans the model's machines and completes its entry. Returns whether the plan is to be carried out.
async fn plan(context: &CliContext, args: &AddModelArgs, entry: &mut ModelEntry) -> Result<bool> {
    let (given, trust) = (&args.market, trust_of(context, args));
    let mut rental = RentalEntry {
        job_name: given.job_name.clone(),
        plan: FleetPlan::default(),
        query: given.query.clone(),
        verifiers: given.verifiers.clone(),
        uses_own_machines: given.own_machines
            || trust.is_only_self() && given.daily_budget.is_none(),
        encryption: Some(trust).filter(|trust| *trust != TrustOptions::default()),
        replicas_min: given.min_replicas,
        replicas_max: given.max_replicas.unwrap_or(REPLICAS_MAX_DEFAULT.max(given.min_replicas)),
        idle_s: given.idle_s,
    };
    rental.plan.budget = given.daily_budget.unwrap_or(0);
    if rental.replicas_min > rental.replicas_max {
        return Err(Error::usage("--min-replicas must not exceed --max-replicas"));
    }
    let buyer = market::buyer(context).await?;
    let mut model =
        RentedModel::open(&buyer, terms_of(&rental, given.stages), &entry.options).await?;
    model.terms.require_current_workers();
    let (plan, pinned) = model.plan(&buyer).await?;
    entry.version = Some(version_with(&model.hash(&pinned), &entry.options));
    if let Some(name) = model.listed_name.clone().filter(|_| args.served.name.is_none()) {
        entry.options.name = name;
    }
    let royalty = royalty_limit(
        model.terms.listing.as_slice(),
        1_000_000,
        buyer.client.policy().await?.fee_bp,
    );
    entry.price = args.price.unwrap_or(plan.price_per_million + royalty);
    let replicas =
        format!("{} to {}, each like the following", rental.replicas_min, rental.replicas_max);
    let mut lines = vec![line("Model", &entry.options.name), line("Replicas", &replicas)];
    if let Some(budget) = given.daily_budget {
        lines.push(line(
            "Budget",
            &format!("{} MAI a day, until the model is removed", rounded(budget)),
        ));
        let standing = 24 * plan.placement.price_per_hour() * u128::from(rental.replicas_min);
        lines.extend((standing > budget).then(|| {
            line(
                "Warning",
                &format!(
                    "--min-replicas costs {} MAI a day, so the model will stop before midnight",
                    rounded(standing)
                ),
            )
        }));
    }
    let (own_machines, yes) = (given.own_machines, given.yes);
    let approval = ModelMarketArgs {
        encryption: Default::default(),
        budget: None,
        stages: None,
        query: None,
        verifiers: None,
        own_machines,
        plan: given.plan,
        yes,
    };
    entry.rental = Some(RentalEntry { plan: (&plan).into(), ..rental });
    approval.approve(context, lines, (&plan, &pinned, &model.source))
}

pub(super) fn list(directory: &GatewayDirectory, format: Format) -> Result<()> {
    let settings = directory.existing_settings()?;
    let status = directory.status(&settings)?;
    let table = models_table(settings.models.iter(), &status);
    let value = json!({ "running": status.base_url.is_some(), "base_url": status.base_url, "models": table.values, "storage_failure": status.storage_failure });
    output::show(format, &value, || {
        let state =
            status.base_url.as_ref().map_or("The gateway is not running.".to_owned(), |url| {
                format!("The gateway is running at {url}.")
            });
        let models = if table.rows.is_empty() {
            "It has no models.".to_owned()
        } else {
            output::table(table.header, &table.rows)
        };
        let problems = status.problems().into_iter().map(|text| output::one_line(&text));
        [state, models].into_iter().chain(problems).collect::<Vec<_>>().join("\n")
    });
    Ok(())
}

pub(super) fn set(directory: &GatewayDirectory, args: &SetModelArgs, format: Format) -> Result<()> {
    let SetModelArgs { ref name, price, daily_budget, min_replicas, max_replicas, idle_s, .. } =
        *args;
    let changes_aliases = !args.aliases.is_empty() || !args.removed_aliases.is_empty();
    let changes_rental =
        daily_budget.is_some() || min_replicas.or(max_replicas).is_some() || idle_s.is_some();
    if price.is_none() && !changes_rental && !changes_aliases {
        return Err(Error::usage(
            "give --price, --alias, --remove-alias, --daily-budget, --min-replicas, --max-replicas or --idle",
        ));
    }
    directory.existing_settings()?;
    let settings = directory.change(|settings| {
        settings.change_aliases(name, &args.aliases, &args.removed_aliases)?;
        let model = settings.model(name)?;
        model.price = price.unwrap_or(model.price);
        match &mut model.rental {
            Some(rental) if rental.uses_own_machines && daily_budget.is_some() => {
                return Err(Error::usage(format!(
                    "{name} runs on your own machines, so it has no budget"
                )));
            }
            Some(rental) => {
                rental.plan.budget = daily_budget.unwrap_or(rental.plan.budget);
                rental.replicas_min = min_replicas.unwrap_or(rental.replicas_min);
                rental.replicas_max = max_replicas.unwrap_or(rental.replicas_max);
                rental.idle_s = idle_s.unwrap_or(rental.idle_s);
            }
            None if changes_rental => {
                return Err(Error::usage(format!(
                    "{name} runs on the gateway's host, so only its price and its aliases can be set"
                )));
            }
            None => {}
        }
        Ok(settings.clone())
    })?;
    if price == Some(0) || !args.aliases.is_empty() {
        warn_about_budgets(&settings, name);
    }
    // A request right after this command must not be told to wait until midnight.
    let is_pending = || {
        let status = directory.status(&settings).ok().and_then(|mut of| of.models.remove(name));
        let running = status.filter(|of| {
            ![ModelState::Stopped, ModelState::Loading, ModelState::Failed].contains(&of.state)
        });
        running
            .and_then(|of| of.fleet)
            .zip(daily_budget)
            .is_some_and(|(fleet, budget)| fleet.budget != budget)
    };
    let deadline = Instant::now() + CHANGE_WAIT;
    while is_pending() && Instant::now() < deadline {
        std::thread::sleep(POLL_INTERVAL);
    }
    output::show(format, &json!({ "result": "done", "name": name }), || {
        format!("The model {name} was changed.")
    });
    Ok(())
}

pub(super) fn remove(directory: &GatewayDirectory, name: &str, format: Format) -> Result<()> {
    directory.existing_settings()?;
    let mut aliases = String::new();
    directory.change(|settings| {
        aliases = settings.model(name)?.aliases.join(", ");
        settings.models.retain(|model| model.options.name != name);
        Ok(())
    })?;
    output::show(format, &json!({ "result": "done", "name": name }), || match aliases.as_str() {
        "" => format!("The model {name} was removed."),
        _ => format!("The model {name} was removed together with its aliases: {aliases}."),
    });
    Ok(())
}

fn trust_of(context: &CliContext, args: &AddModelArgs) -> TrustOptions {
    let given = &args.market.encryption;
    TrustOptions { trust: context.trust(&given.trust, false), disclose: given.disclose }
}
