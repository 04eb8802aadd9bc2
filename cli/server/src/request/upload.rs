//! The `multipart/form-data` body of a request that uploads a file.

use crate::{
    batch_lines::BATCH_BYTES_MAX,
    error::{ApiError, ApiResult, excerpt},
    limits::{FILE_NAME_BYTES_MAX, FORM_BYTES_MAX, FORM_FIELDS_MAX},
    request::fields::Fields,
};
use futures::{executor::block_on, stream};
use multer::{Constraints, Multipart, SizeLimit};
use serde_json::Map;
use std::convert::Infallible;

const FILE_FIELD: &str = "file";

/// Returns the delimiter of the form's fields from the `Content-Type` header.
pub(crate) fn boundary(content_type: Option<&str>) -> ApiResult<String> {
    multer::parse_boundary(content_type.unwrap_or_default()).map_err(|_| {
        let message = "A file must be uploaded as multipart/form-data, with the fields `purpose` \
                       and `file`.";
        ApiError::new(400, "invalid_body", message)
    })
}

/// Returns the name and the contents of the uploaded file.
pub(crate) fn read(body: Vec<u8>, boundary: &str) -> ApiResult<(String, Vec<u8>)> {
    let sizes = SizeLimit::new()
        .per_field(FORM_BYTES_MAX as u64)
        .for_field(FILE_FIELD, BATCH_BYTES_MAX as u64);
    let body = stream::iter([Ok::<_, Infallible>(body)]);
    let form = Multipart::with_constraints(body, boundary, Constraints::new().size_limit(sizes));
    // The whole body has arrived, so the parser never has to wait.
    let (mut fields, file) = block_on(read_fields(form))?;
    fields.require("purpose")?.one_of(&["batch"])?;
    let (name, content) = file.ok_or_else(|| fields.missing(FILE_FIELD))?;
    fields.finish()?;
    if name.len() > FILE_NAME_BYTES_MAX {
        let problem = format!("must have a name of at most {FILE_NAME_BYTES_MAX} bytes");
        return Err(ApiError::invalid(FILE_FIELD, problem));
    }
    if content.is_empty() {
        return Err(ApiError::invalid(FILE_FIELD, "must not be empty"));
    }
    Ok((name, content))
}

async fn read_fields(mut form: Multipart<'_>) -> ApiResult<(Fields, Option<(String, Vec<u8>)>)> {
    let (mut texts, mut file) = (Map::new(), None);
    while let Some(mut field) = form.next_field().await.map_err(refusal)? {
        let name = field.name().unwrap_or_default().to_owned();
        if field.index() >= FORM_FIELDS_MAX {
            let message = format!("The form has more than {FORM_FIELDS_MAX} fields.");
            return Err(ApiError::new(400, "invalid_body", message));
        }
        if name != FILE_FIELD {
            texts.insert(name, field.text().await.map_err(refusal)?.into());
        } else if file.is_some() {
            return Err(ApiError::invalid(FILE_FIELD, "must be given only once"));
        } else {
            let mut content = Vec::new();
            while let Some(chunk) = field.chunk().await.map_err(refusal)? {
                content.extend_from_slice(&chunk);
            }
            file = Some((field.file_name().unwrap_or(FILE_FIELD).to_owned(), content));
        }
    }
    Ok((Fields::new(texts), file))
}

fn refusal(error: multer::Error) -> ApiError {
    match error {
        multer::Error::FieldSizeExceeded { limit, field_name } => {
            let name = excerpt(field_name.unwrap_or_default());
            let message = format!("The field `{name}` is larger than {limit} bytes.");
            ApiError::new(413, "request_too_large", message)
        }
        _ => {
            let message = format!("The form cannot be read: {}.", excerpt(error));
            ApiError::new(400, "invalid_body", message)
        }
    }
}
