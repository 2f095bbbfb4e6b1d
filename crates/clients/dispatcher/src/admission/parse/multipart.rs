//! Splits the multipart form of a run request into its JSON, its text parts and its attached JAR.

use axum::extract::Request;
use client_runtime::body::{Spool, SpooledFile, form_error};
use flink_api::{RestError, upload};
use server_runtime::Form;

use crate::admission::script::spool_program;
use crate::body::text_part;
use crate::error::bad_request;
use crate::limits::MAX_PARTS;

/// The parts of a multipart body.
#[derive(Default)]
pub(crate) struct Parts {
    /// The part `request`.
    pub json: Option<String>,
    /// The other text parts.
    pub pairs: Vec<(String, String)>,
    /// The one file, whatever its field name.
    pub jar: Option<SpooledFile>,
}

impl Parts {
    pub(crate) async fn read(spool: &Spool, request: Request) -> Result<Self, RestError> {
        spool.check_declared(request.headers())?;
        let (mut form, mut parts, mut seen) =
            (Form::of(request).await.map_err(form_error)?, Self::default(), 0);
        while let Some(part) = form.next_part().await.map_err(form_error)? {
            seen += 1;
            if seen > MAX_PARTS {
                return Err(bad_request(format!("the form has more than {MAX_PARTS} parts")));
            }
            let name = part.name().unwrap_or_default().to_owned();
            let file_name = part.file_name().map(|name| upload::base_name(name).to_owned());
            match file_name {
                _ if name == "request" && parts.json.is_some() => {
                    return Err(bad_request("two parts named request were sent; send one"));
                }
                _ if name == "request" => parts.json = Some(text_part(part).await?),
                Some(_) if parts.jar.is_some() => {
                    return Err(bad_request("two files were sent; send exactly one JAR"));
                }
                Some(file_name) => parts.jar = Some(spool_program(spool, file_name, part).await?),
                None => parts.pairs.push((name, text_part(part).await?)),
            }
        }
        Ok(parts)
    }
}
