//! Keeps the session of `metactl login` beside the default context, in one file for each dispatcher's URL.
//!
//! A file's name is that URL, so a session never reaches another cluster. The Python client reads the same files.

use std::fs::{self, DirBuilder};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;

use records::keys::encode_segment;

use super::default_location;
use crate::address::protects_token;
use crate::exit::Failure;

fn directory() -> Result<PathBuf, Failure> {
    let context = default_location()
        .ok_or_else(|| Failure::usage("cannot store the session: set HOME, or pass --print"))?;
    Ok(context.with_file_name("sessions"))
}

/// Returns the token if one login covers all of these dispatchers.
pub fn read(dispatchers: &[String]) -> Option<String> {
    let directory = directory().ok()?;
    let of = |url: &String| {
        fs::read_to_string(directory.join(encode_segment(url))).ok().filter(|_| protects_token(url))
    };
    let (first, others) = dispatchers.split_first()?;
    of(first).filter(|token| others.iter().all(|url| of(url).as_ref() == Some(token)))
}

/// Creates the directory. Call it before the login, so that the user does not sign in for nothing.
pub fn prepare() -> Result<PathBuf, Failure> {
    let directory = directory()?;
    let created = DirBuilder::new().recursive(true).mode(0o700).create(&directory);
    created.map_err(|error| Failure::of_file(&directory, error))?;
    Ok(directory)
}

/// Stores a session's token for each of the dispatchers' URLs.
pub fn write(dispatchers: &[String], token: &str) -> Result<(), Failure> {
    let directory = prepare()?;
    for path in dispatchers.iter().map(|url| directory.join(encode_segment(url))) {
        atomic_file::replace(&path, 0o600, |file| file.write_all(token.as_bytes()))
            .map_err(|error| Failure::of_file(&path, error))?;
    }
    Ok(())
}

/// Deletes the stored session of each of the dispatchers' URLs, if there is one.
pub fn remove(dispatchers: &[String]) -> Result<(), Failure> {
    for url in dispatchers {
        let path = directory()?.join(encode_segment(url));
        match fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(Failure::of_file(&path, error)),
            _ => {}
        }
    }
    Ok(())
}
