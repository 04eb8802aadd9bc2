//! Finds where a model's files come from, without reading its weights.

use crate::{
    Result,
    embedding::PretrainedEncoder,
    training::{
        InputReader,
        language::{Pretrained, source::ModelSource},
    },
};
use matrixai_model::gguf::part_names;
use std::path::PathBuf;

/// The location of a model's files. For an adapter, it includes the base model.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ModelOrigin {
    /// The commit of a model on the Hugging Face Hub, or its branch if the Hub does not serve commits.
    pub revision: Option<String>,
    /// The local directories and GGUF files.
    pub paths: Vec<PathBuf>,
}

impl ModelOrigin {
    /// Locates a language model or an embedding model. The call blocks while it contacts the Hub.
    ///
    /// # Errors
    /// Fails if the model cannot be found, is not supported, or is sold by use.
    pub fn of(name: &str, revision: Option<&str>) -> Result<Self> {
        let (reader, mut origin) = (InputReader::new(""), Self::default());
        if let Some(encoder) = PretrainedEncoder::open(name, revision, &reader)? {
            origin.add(&encoder.source);
            return Ok(origin);
        }
        let saved = Pretrained::open(Some(name), revision, None, &reader)?;
        origin.add(&saved.base);
        if let Some((source, _)) = &saved.adapter {
            origin.add(source);
        }
        Ok(origin)
    }

    fn add(&mut self, source: &ModelSource) {
        match source {
            ModelSource::Directory(directory) => self.paths.push(directory.clone()),
            ModelSource::Hub(hub, _) => self.revision = Some(hub.model().revision.clone()),
            ModelSource::Gguf(location, name) => match location.as_ref() {
                ModelSource::Directory(directory) => {
                    self.paths.extend(part_names(name).iter().map(|part| directory.join(part)));
                }
                other => self.add(other),
            },
            ModelSource::Listing(_) => {}
        }
    }
}
