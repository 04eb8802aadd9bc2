//! Describes the weights of a public model on the Hub without downloading them. Workers verify the
//! hashes, so a Hub that lies about a file only makes the job fail.

use super::{ModelSource, hub_error};
use crate::{Error, Result};
use matrixai_hub::HubRevision;
use matrixai_model::{WeightFile, gguf};
use matrixai_platform::fs::{FileExt as _, make_sparse};
use matrixai_protocol::language::{BaseModel, ModelFile, is_plain};
use std::ops::Range;

/// The number of bytes of a GGUF file that the first request fetches. Each further request adds half
/// of what has been fetched, until the header is complete.
const FIRST_HEADER_BYTES: usize = 1 << 20;

impl ModelSource {
    /// Returns a public model whose files are not cached, if the Hub states all their hashes.
    pub(in crate::training::language) fn remote_weights(&self) -> Result<Option<BaseModel>> {
        let (revision, names) = match (self, self.remote_gguf()) {
            (Self::Hub(revision, _), _) => (revision, self.weight_names()?),
            (_, Some((revision, name))) => (revision, vec![name.to_owned()]),
            _ => return Ok(None),
        };
        let files = names.iter().map(|name| self.uncached_file(revision, name));
        let files = files.collect::<Result<Option<Vec<_>>>>()?;
        let public = files.filter(|files| revision.is_public(&files[0].name));
        Ok(public.map(|files| BaseModel { hub: Some(revision.model().clone()), files }))
    }

    /// Returns a sparse copy of a GGUF file that [`ModelSource::remote_weights`] describes. It has
    /// the header and the tensors that hold settings, and zeros in place of the weights.
    pub(in crate::training::language) fn remote_header(&self) -> Result<Option<WeightFile>> {
        let Some(((revision, name), base)) = self.remote_gguf().zip(self.remote_weights()?) else {
            return Ok(None);
        };
        base.validate().map_err(|error| Error::usage(format!("{self}: {error}")))?;
        let (length, mut header) = (base.files[0].bytes as usize, Vec::new());
        let fetch = |Range { start, end }: Range<usize>| {
            let fetched = revision.range(name, start as u64..end as u64);
            fetched.map_err(|error| hub_error(&format!("{self}:"), &error))
        };
        let ranges = loop {
            let end = length.min(header.len() + FIRST_HEADER_BYTES.max(header.len() / 2));
            let Some(bytes) = fetch(header.len()..end)? else { return Ok(None) };
            header.extend(bytes);
            let ranges = gguf::setting_ranges(&header, length);
            if let Some(ranges) =
                ranges.map_err(|error| Error::usage(format!("{self}: {error}")))?
            {
                break ranges;
            }
        };
        let failed = |error| Error::local("store the header of the model", error);
        let file = tempfile::tempfile().map_err(failed)?;
        make_sparse(&file);
        file.set_len(length as u64).and_then(|()| file.write_all_at(&header, 0)).map_err(failed)?;
        for range in ranges {
            let Some(bytes) = fetch(range.clone())? else { return Ok(None) };
            file.write_all_at(&bytes, range.start as u64).map_err(failed)?;
        }
        WeightFile::map_file(&file).map(Some).map_err(failed)
    }

    pub(super) fn uncached_file(
        &self,
        revision: &HubRevision,
        name: &str,
    ) -> Result<Option<ModelFile>> {
        revision.uncached_file(name).map_err(|error| hub_error(&format!("{self}/{name}:"), &error))
    }

    fn remote_gguf(&self) -> Option<(&HubRevision, &str)> {
        let Self::Gguf(location, name) = self else { return None };
        let Self::Hub(revision, _) = &**location else { return None };
        // The architecture of a split model depends on all its headers, so its parts are downloaded.
        (is_plain(name) && gguf::part_names(name).len() == 1).then_some((revision, name))
    }
}
