//! The steps that `infer` and `serve` share before they use other machines.

use super::{line, places};
use crate::{
    args::ModelMarketArgs, commands::CliContext, confirm, output, task_stream::RemoteTask,
};
use futures::FutureExt as _;
use matrixai_answers::ModelShape;
use matrixai_client::encryption::TrustOptions;
use matrixai_client::{
    Client, Error, Result, Signer, format, inference::InferenceSource, market::VerifierQuery, money,
};
use matrixai_infer::{Buyer, MarketTerms, Notifier, PinnedBundle, Plan};
use matrixai_protocol::language::SEQUENCE_MAX;
use matrixai_texts::report::InputSummary;
use matrixai_transport::Dialer;
use serde_json::json;
use std::sync::Arc;

/// Connects to the cluster for the signing account.
pub(crate) async fn buyer(context: &CliContext) -> Result<Buyer> {
    let means = (context.client().await?, Arc::new(context.signer()?));
    let notify = Arc::new(|text: &str| output::note(&output::one_line(text)));
    buyer_with(means, context.dialer.clone(), notify).await
}

/// Returns the buyer that acts with this connection and key.
pub(crate) async fn buyer_with(
    (client, signer): (Client, Arc<Signer>),
    dialer: Dialer,
    notify: Notifier,
) -> Result<Buyer> {
    let account = client.own_account(&signer).await?;
    let means = (client.clone(), *signer.seed(), dialer);
    let connect = Arc::new(move |job| {
        let (client, seed, dialer) = means.clone();
        let open = async move {
            let signer =
                Signer::from_seed(seed).map_err(|error| Error::local("use the key", error))?;
            let task = RemoteTask { client, signer, dialer, job, task: 0 };
            // The driver carries the stream until the stream is dropped.
            task.open_plain(true, || ()).await.map(|(stream, _)| stream)
        };
        open.boxed_local()
    });
    Ok(Buyer { client, signer, account, connect, notify })
}

impl ModelMarketArgs {
    /// Returns the terms for jobs with this public name.
    pub(crate) fn terms(
        &self,
        default_trust: &[String],
        name: &str,
        machines: Option<u32>,
    ) -> Result<MarketTerms> {
        Ok(MarketTerms {
            name: name.to_owned(),
            budget: self.budget.as_deref().map(money::parse_mai).transpose()?,
            query: self.query.clone(),
            verifiers: VerifierQuery::new(self.query.as_deref(), self.verifiers.as_deref()),
            machines,
            stages: self.stages,
            uses_own_machines: self.own_machines,
            trust: TrustOptions {
                trust: matrixai_client::encryption::trust_or_default(
                    &self.encryption.trust,
                    default_trust,
                    false,
                ),
                disclose: self.encryption.disclose,
            },
            ..MarketTerms::default()
        })
    }

    /// Shows a plan, and returns whether to carry it out.
    ///
    /// # Errors
    /// Fails if the user is asked and does not confirm.
    pub(crate) fn approve(
        &self,
        context: &CliContext,
        lines: Vec<String>,
        order: (&Plan, &PinnedBundle, &InferenceSource),
    ) -> Result<bool> {
        self.approve_input(context, (lines, None), order)
    }

    /// Works like [`Self::approve`] for work on a data file, whose summary is added to the JSON.
    pub(crate) fn approve_input(
        &self,
        context: &CliContext,
        (mut lines, input): (Vec<String>, Option<&InputSummary>),
        (plan, pinned, source): (&Plan, &PinnedBundle, &InferenceSource),
    ) -> Result<bool> {
        lines.push(line("Upload", &format::bytes(source.upload_bytes())));
        lines.extend(
            plan.describe(&pinned.model).into_iter().map(|(label, text)| line(label, &text)),
        );

        if !self.plan {
            return confirm::announce(
                &lines.join("\n"),
                self.yes
                    || (self.own_machines || plan.budget == 0 && pinned.is_encrypted())
                        && !plan.has_royalty(),
            )
            .map(|()| true);
        }
        let mut value = json!({
            "in_house": plan.is_in_house(),
            "machines": plan.placement.machine_count(),
            "places": places(&plan.rentals()),
            "summary": lines.join("\n"),
            "stages": plan.placement.stage_count(),
            "tokens": plan.workload.tokens,
            "tokens_per_s": plan.tokens_per_s,
            "expected_s": plan.expected_s,
            "expected_cost": money::mai(plan.expected_cost),
            "price_per_million_tokens": money::mai(plan.price_per_million),
            "royalty_limit": money::mai(plan.royalty_limit),
            "budget": money::mai(plan.budget),
        });
        if let Some(input) = input {
            value["input"] = json!(input);
        }
        output::show(context.format, &value, || lines.join("\n"));
        Ok(false)
    }
}

/// Returns the maximum number of tokens of a prompt and its answer, given `--context`.
pub(crate) fn context_length(shape: &ModelShape, wanted: Option<u32>) -> Result<usize> {
    let positions = match shape {
        ModelShape::Decoder(decoder) => decoder.positions,
        ModelShape::Encoder(config) => config.sequence_max,
    };
    match wanted {
        Some(wanted) if wanted > positions => Err(Error::usage(format!(
            "--context is {wanted}, but the model's context length is {positions}"
        ))),
        wanted => Ok(wanted.unwrap_or(positions.min(SEQUENCE_MAX)) as usize),
    }
}
