//! The `catalog` subcommands, which sell and buy models, data sets and applications.

use super::CliContext;
use crate::{
    args::{BuyListingArgs, CatalogSubcommand, PublishListingArgs},
    confirm, inputs, output,
};
use matrixai_client::{
    Client, Error, Result,
    catalog::{CatalogListing, Publication},
    format::{self, short_id},
    ids::IdKind,
    money::{parse_mai, wire_mai},
    proof,
};
use matrixai_proto::v1::{self, command::Kind};
use serde_json::json;
use std::path::PathBuf;

/// The condition that a machine runs no renter's program outside a container.
const SANDBOXED: &str = "programs != \"renters\"";

pub(crate) async fn run(context: &CliContext, subcommand: CatalogSubcommand) -> Result<()> {
    match subcommand {
        CatalogSubcommand::Publish(args) => publish(context, *args).await,
        CatalogSubcommand::List { kind, owner } => list(context, kind, owner).await,
        CatalogSubcommand::Show { listing } => show(context, &listing).await,
        CatalogSubcommand::Buy(args) => {
            let (client, listing, _) = find_download(context, &args).await?;
            buy(context, &client, &listing, args.yes).await?;
            output::show(context.format, &listing.json(), || {
                format!("You can now use {}.", listing.reference())
            });
            Ok(())
        }
        CatalogSubcommand::Download { purchase, out } => download(context, &purchase, out).await,
        CatalogSubcommand::Withdraw { name } => {
            let text = "withdrawn; jobs that were submitted earlier continue";
            context.submit(Kind::WithdrawListing(v1::WithdrawListing { name }), text).await
        }
    }
}

async fn publish(context: &CliContext, args: PublishListingArgs) -> Result<()> {
    let (client, signer) = (context.client().await?, context.signer()?);
    let mut applications = Vec::new();
    for reference in &args.applications {
        applications.push(client.find_listing(reference, &[]).await?.entry.id);
    }
    let training = if args.with_verdict { proof::job_of(&args.path) } else { Some(Vec::new()) };
    let training = training.ok_or_else(|| {
        Error::usage(
            "--with-verdict needs the directory of a model that was trained on the cluster",
        )
    })?;
    let hosts = match args.hosts {
        Some(hosts) if !args.allow_unsandboxed => format!("({hosts}) && {SANDBOXED}"),
        hosts => hosts.unwrap_or_default(),
    };
    let terms = v1::PublishListing {
        name: args.name,
        kind: args.kind,
        by_use: args.by_use,
        description: args.description.unwrap_or_default(),
        licence: args.licence,
        price: parse_mai(&args.price)?.to_string(),
        hosts,
        applications,
        training,
        allows_training: args.allow_training,
        ..Default::default()
    };
    let draft = CatalogListing { entry: Default::default(), terms: terms.clone() };
    let publication =
        Publication::prepare((&client, &signer), terms, &args.path, &inputs::reader()).await?;
    let (size, price) = (format::bytes(publication.bytes()), draft.price_text());
    let mut text = format!("This sells {size} at {price}, on terms that cannot be changed later.");
    let hosts = publication.hosts();
    if let Some(hosts) = hosts {
        text += &format!(
            "\n{hosts}\nThe owner of a machine that runs it can copy it, and so can the \
             coordinators' operators."
        );
    }
    if args.allow_training {
        text += "\nA buyer who trains on it can work out weights from the gradients.";
    }
    confirm::announce(&text, args.yes)?;
    let listing = publication.submit(&client, &signer).await?;
    let mut value = listing.json();
    value["matching_hosts"] = json!(hosts);
    output::show(context.format, &value, || format!("published {}", listing.reference()));
    Ok(())
}

async fn list(context: &CliContext, kind: Option<String>, owner: Option<String>) -> Result<()> {
    let owner = match owner {
        Some(owner) => context.resolve_id(IdKind::Account, &owner).await?,
        None => Vec::new(),
    };
    let mut listings = context.client().await?.catalog(&owner).await?;
    listings.retain(|listing| kind.as_ref().is_none_or(|kind| *kind == listing.terms.kind));
    let row = |listing: &CatalogListing| {
        let CatalogListing { entry, terms } = listing;
        let name = format!("{}/{}", short_id(&entry.owner), terms.name);
        [&name, &terms.kind, &listing.price_text(), &terms.licence, &terms.description]
            .map(|text| output::one_line(text))
            .to_vec()
    };
    output::show(context.format, &listings.iter().map(CatalogListing::json).collect(), || {
        let rows: Vec<_> = listings.iter().map(row).collect();
        output::table(&["listing", "kind", "price", "licence", "description"], &rows)
    });
    Ok(())
}

async fn show(context: &CliContext, reference: &str) -> Result<()> {
    let client = context.client().await?;
    let listing = client.find_listing(reference, &[]).await?;
    let (terms, mut value) = (&listing.terms, listing.json());
    let mut lines = vec![
        ("listing", listing.reference()),
        ("description", terms.description.clone()),
        ("kind", format!("{}, sold {}", terms.kind, listing.sale_text())),
        ("price", listing.price_text()),
        ("licence", terms.licence.clone()),
        ("size", format::bytes(terms.bytes)),
        ("hash", hex::encode(&terms.manifest)),
        ("hosts", terms.hosts.clone()),
    ];
    if terms.allows_training {
        lines.push(("adapters", "buyers may train and run their own".to_owned()));
    }
    for id in &terms.applications {
        lines.push(("application", client.listing(id, &[]).await?.reference()));
    }
    let checked = client.training_verdict(&listing).await;
    if let Ok(Some((job, signers))) = &checked {
        let verdict = job.proof.as_ref().map_or("", |proof| &proof.verdict);
        value["verdict"] =
            json!({ "result": verdict, "signers": signers, "checkpoint": hex::encode(&job.model) });
        lines.push(("training", format!("job {}, whose proof was {verdict}", short_id(&job.id))));
        lines.push(("signatures", signers.clone()));
    }
    lines.push(match listing.entry.withdrawn_ms {
        0 => ("usage", listing.usage()),
        _ => ("status", "withdrawn".to_owned()),
    });
    lines.retain(|(_, text)| !text.is_empty());
    let line = |(label, text): &(&str, String)| format!("{label:12} {}", output::one_line(text));
    context.print_result(value, checked.map(drop), || {
        lines.iter().map(line).collect::<Vec<_>>().join("\n")
    })
}

/// Finds a listing that is sold for download, and the name of its file or directory.
async fn find_download(
    context: &CliContext,
    args: &BuyListingArgs,
) -> Result<(Client, CatalogListing, String)> {
    let client = context.client().await?;
    let account = client.own_account(&context.signer()?).await?;
    let listing = client.find_listing(&args.listing, &account).await?;
    let (root, _) = client.listed_files(&listing).await?;
    Ok((client, listing, root))
}

async fn buy(
    context: &CliContext,
    client: &Client,
    listing: &CatalogListing,
    yes: bool,
) -> Result<()> {
    if listing.entry.readable {
        return Ok(());
    }
    let v1::PublishListing { name, price, licence, .. } = &listing.terms;
    let text =
        format!("{name} costs {} MAI plus the fee. Its licence is {licence:?}.", wire_mai(price));
    confirm::announce(&text, yes)?;
    client.buy_listing(&context.signer()?, listing).await
}

async fn download(context: &CliContext, args: &BuyListingArgs, out: Option<PathBuf>) -> Result<()> {
    let (client, listing, root) = find_download(context, args).await?;
    let path = out.unwrap_or_else(|| root.into());
    let name = path.display().to_string();
    if path.symlink_metadata().is_ok() {
        return Err(Error::usage(format!("{name} already exists: choose another path with --out")));
    }
    buy(context, &client, &listing, args.yes).await?;
    client.download_listing(&listing, &path).await?;
    let mut value = listing.json();
    value["path"] = json!(name);
    output::show(context.format, &value, || format!("saved {name}"));
    Ok(())
}
