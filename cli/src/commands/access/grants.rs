//! Adds and changes members: `access add`, `access request` and `access update`.

use super::expiry_text;
use crate::{
    args::{Expiry, KeySourceArgs, TermsArgs},
    commands::CliContext,
    keys, output,
};
use matrixai_client::{
    Client, Error, ErrorKind, Result, Signer,
    access::{check_label, consent, has_consented},
    convert,
    format::{count, short_id},
    ids::IdKind,
    money::{parse_mai, units, wire_mai},
};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::access::SELLERS_MAX;
use matrixai_views as views;
use serde_json::json;
use std::path::Path;

/// The signer of a grant, with what limits it.
struct Grantor<'a> {
    context: &'a CliContext,
    client: Client,
    signer: Signer,
    /// The signer's account, with the signer's member if its key is a delegated one.
    account: v1::Account,
}

impl<'a> Grantor<'a> {
    async fn connect(context: &'a CliContext) -> Result<Self> {
        let (client, signer) = (context.client().await?, context.signer()?);
        client.require_teams().await?;
        let account = client.account(&signer.public_key()).await?;
        Ok(Self { context, client, signer, account })
    }

    /// Returns the ledger time of an expiry in ms, or 0 for none. The default is that of the signer's own key.
    async fn expires_ms(&self, expiry: Option<Expiry>) -> Result<u64> {
        let now_ms = self.client.ledger_ms().await?;
        let expires_ms = match expiry {
            None => {
                let mut own = self.account.member.iter().flat_map(|member| &member.keys);
                return Ok(own
                    .find(|of| of.key == self.signer.public_key())
                    .map_or(0, |of| of.expires_ms));
            }
            Some(Expiry::Never) => return Ok(0),
            Some(Expiry::At(ms)) => ms,
            Some(Expiry::After(seconds)) => now_ms.saturating_add(seconds.saturating_mul(1_000)),
        };
        if expires_ms <= now_ms {
            return Err(Error::usage("--expires must lie in the future")
                .with_hint(": `access revoke` ends a member now"));
        }
        Ok(expires_ms)
    }

    /// Returns `terms` with the changes that the options ask for.
    async fn terms(&self, mut terms: v1::MemberTerms, args: &TermsArgs) -> Result<v1::MemberTerms> {
        if let Some(amount) = &args.daily_budget {
            terms.daily_budget = parse_mai(amount)?.to_string();
        }
        if let Some(sellers) = &args.sellers {
            if sellers.len() > SELLERS_MAX {
                return Err(Error::usage(format!(
                    "--sellers takes at most {SELLERS_MAX} accounts"
                )));
            }
            terms.sellers.clear();
            for seller in sellers.iter().filter(|_| *sellers != ["any"]) {
                let id = self.context.resolve_id(IdKind::Account, seller).await?;
                terms.sellers.push(self.client.account(&id).await?.id);
            }
        }
        terms.cores_max = args.cores.unwrap_or(terms.cores_max);
        terms.gpus_max = args.gpus.unwrap_or(terms.gpus_max);
        terms.weight = args.weight.unwrap_or(terms.weight);
        Ok(terms)
    }

    /// Parses the text of `access request`, and checks that it was made for this account.
    fn requested_key(&self, text: &str, expires_ms: u64) -> Result<v1::DelegatedKey> {
        let bytes = hex::decode(text.trim()).ok().filter(|bytes| bytes.len() == 96).ok_or_else(|| {
            Error::usage("--public-key takes the 192 hexadecimal digits that the member's `access request` has printed")
        })?;
        let (key, possession) = bytes.split_at(32);
        let key = v1::DelegatedKey { key: key.into(), possession: possession.into(), expires_ms };
        has_consented(&self.client.cluster_id(), &self.account.id, &key).then_some(key).ok_or_else(
            || {
                Error::usage("this request is damaged, or was made for another account or cluster")
                    .with_hint(format!(
                        ": the member must run `matrixai access request {} --out FILE`",
                        hex::encode(&self.account.id)
                    ))
            },
        )
    }

    /// Submits a grant with the key that the options name, if any, and prints the member.
    async fn grant(
        &self,
        mut grant: v1::GrantAccess,
        source: KeySourceArgs,
        expires_ms: u64,
    ) -> Result<()> {
        if let Some(text) = &source.public_key {
            grant.keys.push(self.requested_key(text, expires_ms)?);
        }
        // The key is saved first, so that the ledger never has a key that nobody holds.
        if let Some(file) = &source.out {
            grant.keys.push(consent(
                &self.client.cluster_id(),
                &self.account.id,
                &keys::create(file)?,
                expires_ms,
            ));
        }
        let name = grant.name.clone();
        if let Err(error) = self.client.submit_one(&self.signer, Kind::GrantAccess(grant)).await {
            if let Some(file) = source.out.filter(|_| error.kind() != ErrorKind::Unknown) {
                std::fs::remove_file(file).ok();
            }
            return Err(error);
        }
        let member = self
            .client
            .clone()
            .with_consistency("linearizable")?
            .member(&self.account.id, &name)
            .await?;
        let mut value = views::member(&member);
        (value["account"], value["file"]) =
            (json!(hex::encode(&self.account.id)), json!(source.out));
        output::show(self.context.format, &value, || {
            let terms = member.terms.clone().unwrap_or_default();
            let budget = match (terms.role.as_str(), units(&terms.daily_budget)) {
                ("read", _) => String::new(),
                (_, 0) => ", and runs only free jobs".to_owned(),
                _ => format!(", and may reserve {} MAI a day", wire_mai(&terms.daily_budget)),
            };
            let sellers = Vec::from_iter(terms.sellers.iter().map(|id| short_id(id))).join(" ");
            let budget =
                if sellers.is_empty() { budget } else { format!("{budget}\nsellers  {sellers}") };
            let file =
                source.out.map(|file| format!("\nkey file {}", file.display())).unwrap_or_default();
            format!(
                "member   {name} has the role {}{budget}\naccount  {}\nexpires  {}{file}",
                terms.role,
                hex::encode(&self.account.id),
                expiry_text(views::member_expiry_ms(&member)),
            )
        });
        Ok(())
    }
}

pub(super) async fn add(
    context: &CliContext,
    name: String,
    role: String,
    key: KeySourceArgs,
    args: TermsArgs,
) -> Result<()> {
    check_label("a member's name", &name)?;
    if name.trim() != name {
        return Err(Error::usage("a member's name must not begin or end with a space"));
    }
    let grantor = Grantor::connect(context).await?;
    // A member with limits can only grant limited members.
    let own =
        grantor.account.member.as_ref().and_then(|member| member.terms.clone()).unwrap_or_default();
    let defaults = v1::MemberTerms {
        role,
        cores_max: own.cores_max,
        gpus_max: own.gpus_max,
        ..Default::default()
    };
    let terms = Some(grantor.terms(defaults, &args).await?);
    let grant = v1::GrantAccess { name, terms, keys: Vec::new(), updates: false };
    grantor.grant(grant, key, grantor.expires_ms(args.expires).await?).await
}

pub(super) async fn update(
    context: &CliContext,
    name: String,
    role: Option<String>,
    key: KeySourceArgs,
    args: TermsArgs,
) -> Result<()> {
    let grantor = Grantor::connect(context).await?;
    let (client, account) = (&grantor.client, &grantor.account.id);
    let member = client.member(account, &name).await?;
    let adds_key = key.out.is_some() || key.public_key.is_some();
    let (renews, mut expires_ms) =
        (args.expires.is_some() && !adds_key, grantor.expires_ms(args.expires).await?);
    if args.expires.is_none() {
        expires_ms = views::member_expiry_ms(&member).unwrap_or(expires_ms);
    }
    // Workers that demand their owner's signature learn a key's role and expiry from the grant that names the key.
    let mut keys = if renews || role.is_some() { member.keys } else { Vec::new() };
    for key in &mut keys {
        if !client.has_delegated(account, &key.key).await? {
            return Err(Error::refused(
                "the coordinators list a key for this member that the account has not signed",
            )
            .with_hint(": revoke the member, and add it again")
            .named("tampered"));
        }
        key.expires_ms = if renews { expires_ms } else { key.expires_ms };
    }
    let current = member.terms.unwrap_or_default();
    let current = v1::MemberTerms { role: role.unwrap_or(current.role), ..current };
    let terms = Some(grantor.terms(current, &args).await?);
    let added =
        client.members(account).await?.iter().filter(|of| of.sponsor == name).count() as u64;
    grantor.grant(v1::GrantAccess { name, terms, keys, updates: true }, key, expires_ms).await?;
    if added > 0 {
        output::note(&format!(
            "It has added {}, whose roles and expiries stay as they are.",
            count(added, "member")
        ));
    }
    Ok(())
}

pub(super) async fn request(context: &CliContext, account: &str, file: &Path) -> Result<()> {
    // A coordinator could resolve a prefix to an account of its own.
    let account = convert::id(account)
        .map_err(|error| error.with_hint(": ask the team for its account's full id"))?;
    let cluster = context.client().await?.cluster_id();
    let key = consent(&cluster, &account, &keys::create(file)?, 0);
    let text = hex::encode([key.key, key.possession].concat());
    output::hint(
        "Send this text, which is not secret, to the team's admin for `matrixai access add NAME --public-key TEXT`:",
    );
    output::show(context.format, &json!({ "public_key": text, "file": file }), || text.clone());
    Ok(())
}
