//! Conversions for a decoder's architecture.

use super::{BadMessage, language::named};
use crate::v1::{self, decoder_extensions::Mixture as WireMixture, mixer::Kind as WireMixer};
use matrixai_protocol::language::{
    AttentionHeads, AttentionKind, Decoder, DecoderExtensions, DecoderFeatures, DeltaNet,
    ExpertStorage, Experts, Family, Mixer, MixtureForm, Projection, QueryScaling,
};

/// The suffix of the family's name for a decoder with features. A release that ignored the features
/// would train a different model, so the suffix makes it refuse the message instead.
const FEATURES_SUFFIX: &str = "+features";
/// The suffixes that replace it for a decoder with experts, and for one with extensions.
const EXPERTS_SUFFIX: &str = "+experts";
const EXTENDED_SUFFIX: &str = "+extended";

const STORAGES: [ExpertStorage; 3] =
    [ExpertStorage::Separate, ExpertStorage::InputMajor, ExpertStorage::Mxfp4];

const fn storage_name(storage: ExpertStorage) -> &'static str {
    match storage {
        ExpertStorage::Separate => "separate",
        ExpertStorage::InputMajor => "input_major",
        ExpertStorage::Mxfp4 => "mxfp4",
    }
}

const fn family_name(family: Family) -> &'static str {
    match family {
        Family::Gpt2 => "gpt2",
        Family::Llama => "llama",
    }
}

fn family_suffix(features: &DecoderFeatures) -> &'static str {
    match features.experts {
        _ if *features.extensions != DecoderExtensions::default() => EXTENDED_SUFFIX,
        Some(_) => EXPERTS_SUFFIX,
        None if *features == DecoderFeatures::default() => "",
        None => FEATURES_SUFFIX,
    }
}

const fn projection_name(projection: Projection) -> &'static str {
    match projection {
        Projection::Query => "query",
        Projection::Key => "key",
        Projection::Value => "value",
        Projection::Output => "output",
        Projection::Gate => "gate",
        Projection::Up => "up",
        Projection::Down => "down",
        Projection::DeltaInput => "delta_input",
        Projection::DeltaGate => "delta_gate",
        Projection::DeltaBeta => "delta_beta",
        Projection::DeltaDecay => "delta_decay",
        Projection::DeltaOutput => "delta_output",
    }
}

pub(super) fn projections(
    field: &'static str,
    names: &[String],
) -> Result<Vec<Projection>, BadMessage> {
    names.iter().map(|name| named(field, &Projection::ALL, projection_name, name)).collect()
}

pub(super) fn projection_names(projections: &[Projection]) -> Vec<String> {
    projections.iter().map(|projection| projection_name(*projection).to_owned()).collect()
}

impl TryFrom<v1::Decoder> for Decoder {
    type Error = BadMessage;

    fn try_from(wire: v1::Decoder) -> Result<Self, BadMessage> {
        let features = wire.features.map(TryInto::try_into).transpose()?.unwrap_or_default();
        let family = wire
            .family
            .strip_suffix(family_suffix(&features))
            .ok_or(BadMessage::Unknown("family"))?;
        Ok(Self {
            family: named("family", &[Family::Gpt2, Family::Llama], family_name, family)?,
            vocabulary: wire.vocabulary,
            positions: wire.positions,
            width: wire.width,
            layers: wire.layers,
            heads: wire.heads,
            key_heads: wire.key_heads,
            head_width: wire.head_width,
            inner: wire.inner,
            norm_epsilon_e12: wire.norm_epsilon_e12,
            rotary_base: wire.rotary_base,
            biased: projections("biased", &wire.biased)?,
            tied: wire.tied,
            features,
        })
    }
}

impl From<&Decoder> for v1::Decoder {
    fn from(decoder: &Decoder) -> Self {
        Self {
            family: [family_name(decoder.family), family_suffix(&decoder.features)].concat(),
            vocabulary: decoder.vocabulary,
            positions: decoder.positions,
            width: decoder.width,
            layers: decoder.layers,
            heads: decoder.heads,
            key_heads: decoder.key_heads,
            head_width: decoder.head_width,
            inner: decoder.inner,
            norm_epsilon_e12: decoder.norm_epsilon_e12,
            rotary_base: decoder.rotary_base,
            biased: projection_names(&decoder.biased),
            tied: decoder.tied,
            features: (decoder.features != DecoderFeatures::default())
                .then(|| decoder.features.clone().into()),
        }
    }
}

impl TryFrom<v1::DecoderFeatures> for DecoderFeatures {
    type Error = BadMessage;

    fn try_from(wire: v1::DecoderFeatures) -> Result<Self, BadMessage> {
        let extensions = wire.extensions.map(|of| DecoderExtensions::try_from(*of)).transpose()?;
        let kinds = wire.attention_kinds.into_iter().map(|kind| AttentionKind {
            window: kind.window,
            rotary_width: kind.rotary_width,
            rotary_base: kind.rotary_base,
            period_factors_e12: kind.period_factors_e12,
            magnitude_e12: kind.magnitude_e12,
        });
        Ok(Self {
            head_norms: wire.head_norms,
            output_norms: wire.output_norms,
            norm_offset: wire.norm_offset,
            gelu_gate: wire.gelu_gate,
            scaled_embedding: wire.scaled_embedding,
            fused_projections: wire.fused_projections,
            score_width: wire.score_width,
            layer_kinds: wire.layer_kinds,
            experts: wire.experts.map(|v1::Experts { count, active, normalises }| Experts {
                count,
                active,
                normalises,
            }),
            joint_head_norms: wire.joint_head_norms,
            attention_kinds: kinds.collect(),
            extensions: Box::new(extensions.unwrap_or_default()),
        })
    }
}

impl From<DecoderFeatures> for v1::DecoderFeatures {
    fn from(features: DecoderFeatures) -> Self {
        let kinds = features.attention_kinds.into_iter().map(|kind| v1::AttentionKind {
            window: kind.window,
            rotary_width: kind.rotary_width,
            rotary_base: kind.rotary_base,
            period_factors_e12: kind.period_factors_e12,
            magnitude_e12: kind.magnitude_e12,
        });
        Self {
            head_norms: features.head_norms,
            output_norms: features.output_norms,
            norm_offset: features.norm_offset,
            gelu_gate: features.gelu_gate,
            scaled_embedding: features.scaled_embedding,
            fused_projections: features.fused_projections,
            score_width: features.score_width,
            layer_kinds: features.layer_kinds,
            experts: features.experts.map(|Experts { count, active, normalises }| v1::Experts {
                count,
                active,
                normalises,
            }),
            joint_head_norms: features.joint_head_norms,
            attention_kinds: kinds.collect(),
            extensions: (*features.extensions != DecoderExtensions::default())
                .then(|| Box::new((*features.extensions).into())),
        }
    }
}

impl TryFrom<v1::DecoderExtensions> for DecoderExtensions {
    type Error = BadMessage;

    fn try_from(wire: v1::DecoderExtensions) -> Result<Self, BadMessage> {
        let mixture = match wire.mixture {
            None => MixtureForm::Plain,
            Some(WireMixture::SharedExpertInner(inner)) => MixtureForm::SharedExpert { inner },
            Some(WireMixture::DenseInner(inner)) => MixtureForm::BesideDense { inner },
            Some(WireMixture::Clamped(clamped)) => MixtureForm::Clamped {
                limit_e12: clamped.limit_e12,
                steepness_e12: clamped.steepness_e12,
                storage: named("storage", &STORAGES, storage_name, &clamped.storage)?,
            },
        };
        Ok(Self {
            nested: wire.nested,
            mixers: wire.mixers.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?,
            attention_gate: wire.attention_gate,
            attention_sinks: wire.attention_sinks,
            value_norm: wire.value_norm,
            query_scaling: (wire.query_scaling)
                .map(|v1::QueryScaling { beta_e12, period }| QueryScaling { beta_e12, period }),
            shared_layers: wire.shared_layers,
            shared_inner: wire.shared_inner,
            per_layer_width: wire.per_layer_width,
            layer_scalars: wire.layer_scalars,
            logit_cap_e12: wire.logit_cap_e12,
            mixture,
        })
    }
}

impl From<DecoderExtensions> for v1::DecoderExtensions {
    fn from(extensions: DecoderExtensions) -> Self {
        let mixture = match extensions.mixture {
            MixtureForm::Plain => None,
            MixtureForm::SharedExpert { inner } => Some(WireMixture::SharedExpertInner(inner)),
            MixtureForm::BesideDense { inner } => Some(WireMixture::DenseInner(inner)),
            MixtureForm::Clamped { limit_e12, steepness_e12, storage } => {
                let storage = storage_name(storage).to_owned();
                Some(WireMixture::Clamped(v1::ClampedExperts { limit_e12, steepness_e12, storage }))
            }
        };
        Self {
            nested: extensions.nested,
            mixers: extensions.mixers.into_iter().map(Into::into).collect(),
            attention_gate: extensions.attention_gate,
            attention_sinks: extensions.attention_sinks,
            value_norm: extensions.value_norm,
            query_scaling: (extensions.query_scaling)
                .map(|QueryScaling { beta_e12, period }| v1::QueryScaling { beta_e12, period }),
            shared_layers: extensions.shared_layers,
            shared_inner: extensions.shared_inner,
            per_layer_width: extensions.per_layer_width,
            layer_scalars: extensions.layer_scalars,
            logit_cap_e12: extensions.logit_cap_e12,
            mixture,
        }
    }
}

impl TryFrom<v1::Mixer> for Mixer {
    type Error = BadMessage;

    fn try_from(wire: v1::Mixer) -> Result<Self, BadMessage> {
        Ok(match wire.kind.ok_or(BadMessage::Unknown("a mixer's kind"))? {
            WireMixer::Attention(heads) => Self::Attention(AttentionHeads {
                key_heads: heads.key_heads,
                head_width: heads.head_width,
                values_from_keys: heads.values_from_keys,
            }),
            WireMixer::DeltaNet(net) => Self::DeltaNet(DeltaNet {
                key_heads: net.key_heads,
                value_heads: net.value_heads,
                key_width: net.key_width,
                value_width: net.value_width,
                taps: net.taps,
                is_converted: net.is_converted,
            }),
        })
    }
}

impl From<Mixer> for v1::Mixer {
    fn from(mixer: Mixer) -> Self {
        let kind = match mixer {
            Mixer::Attention(AttentionHeads { key_heads, head_width, values_from_keys }) => {
                WireMixer::Attention(v1::AttentionHeads { key_heads, head_width, values_from_keys })
            }
            Mixer::DeltaNet(net) => WireMixer::DeltaNet(v1::DeltaNet {
                key_heads: net.key_heads,
                value_heads: net.value_heads,
                key_width: net.key_width,
                value_width: net.value_width,
                taps: net.taps,
                is_converted: net.is_converted,
            }),
        };
        Self { kind: Some(kind) }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use prost::Message as _;

    fn decoder(experts: Option<Experts>, extensions: DecoderExtensions) -> Decoder {
        Decoder {
            family: Family::Llama,
            vocabulary: 64,
            positions: 128,
            width: 32,
            layers: 4,
            heads: 4,
            key_heads: 2,
            head_width: 8,
            inner: 64,
            norm_epsilon_e12: 1_000_000,
            rotary_base: 10_000,
            biased: Vec::new(),
            tied: true,
            features: DecoderFeatures {
                experts,
                extensions: Box::new(extensions),
                ..Default::default()
            },
        }
    }

    /// Returns decoders in which every field of the extensions differs from its default at least once.
    fn extended_decoders() -> Vec<Decoder> {
        let heads = AttentionHeads { key_heads: 1, head_width: 16, values_from_keys: true };
        let net = DeltaNet {
            key_heads: 2,
            value_heads: 6,
            key_width: 8,
            value_width: 12,
            taps: 4,
            is_converted: true,
        };
        let none = DecoderExtensions::default;
        let dense = [
            DecoderExtensions { nested: true, ..none() },
            DecoderExtensions { attention_gate: true, shared_layers: 2, ..none() },
            DecoderExtensions { attention_sinks: true, shared_inner: 96, ..none() },
            DecoderExtensions { value_norm: true, per_layer_width: 8, ..none() },
            DecoderExtensions { layer_scalars: true, logit_cap_e12: 30, ..none() },
            DecoderExtensions {
                mixers: vec![Mixer::DeltaNet(net), Mixer::Attention(heads)],
                query_scaling: Some(QueryScaling { beta_e12: 100, period: 16 }),
                ..none()
            },
        ];
        let clamped = |storage| MixtureForm::Clamped { limit_e12: 7, steepness_e12: 2, storage };
        let forms = [MixtureForm::SharedExpert { inner: 5 }, MixtureForm::BesideDense { inner: 6 }];
        let experts = Some(Experts { count: 4, active: 2, normalises: true });
        let mixtures = (forms.into_iter().chain(STORAGES.map(clamped)))
            .map(|mixture| decoder(experts, DecoderExtensions { mixture, ..none() }));
        dense.into_iter().map(|extensions| decoder(None, extensions)).chain(mixtures).collect()
    }

    #[test]
    fn extensions_survive_the_wire_under_a_family_name_that_older_releases_refuse() {
        for decoder in extended_decoders() {
            let wire = v1::Decoder::from(&decoder);
            assert_eq!(wire.family, "llama+extended");
            let decoded = v1::Decoder::decode(wire.encode_to_vec().as_slice()).unwrap();
            assert_eq!(Decoder::try_from(decoded), Ok(decoder));
        }
    }

    #[test]
    fn the_family_name_must_agree_with_the_extensions() {
        let refusal = Err(BadMessage::Unknown("family"));
        for decoder in extended_decoders() {
            let mut wire = v1::Decoder::from(&decoder);
            for family in ["llama", "llama+features", "llama+experts"] {
                let renamed = v1::Decoder { family: family.to_owned(), ..wire.clone() };
                assert_eq!(Decoder::try_from(renamed), refusal);
            }
            wire.features.as_mut().unwrap().extensions = None;
            assert_eq!(Decoder::try_from(wire), refusal);
        }
    }

    #[test]
    fn a_decoder_without_extensions_has_no_such_field() {
        let experts = Some(Experts { count: 4, active: 2, normalises: true });
        let wire = v1::Decoder::from(&decoder(experts, DecoderExtensions::default()));
        assert_eq!(wire.family, "llama+experts");
        assert_eq!(wire.features.unwrap().extensions, None);
    }

    #[test]
    fn a_mixer_of_an_unknown_kind_is_refused() {
        assert!(Mixer::try_from(v1::Mixer { kind: None }).is_err());
    }

    #[test]
    fn every_projection_has_a_name_of_its_own() {
        let names = projection_names(&Projection::ALL);
        assert_eq!(projections("targets", &names).unwrap(), Projection::ALL);
    }
}
