//! Reads PEM and DER files as people save them.

use std::fs::File;
use std::io::{self, Read as _};

use encoding_rs::{Encoding, UTF_8};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};

use crate::error::TlsError;
use crate::options::Setting;

/// The largest file. A bundle of all public CAs has about 250 KiB.
const MAX_BYTES: u64 = 8 << 20;
/// Every DER structure here is a SEQUENCE.
const DER_SEQUENCE: u8 = 0x30;
const ENCRYPTED: &str = "the key is encrypted; remove its passphrase with `openssl pkey`";
const NOT_TEXT: &str = "the file has a NUL character, as in UTF-32 or in UTF-16 without a byte order mark; \
                        save it as PEM in UTF-8";
const MALFORMED: &str = "a PEM section is truncated or malformed; copy the file again";

pub(crate) fn read(setting: &Setting) -> Result<Vec<u8>, TlsError> {
    let mut bytes = Vec::new();
    let read = File::open(&setting.path).and_then(|file| file.take(MAX_BYTES + 1).read_to_end(&mut bytes));
    match read {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            Err(setting.error("permission denied; make the file readable by the user of this process"))
        }
        Err(error) => Err(setting.error(format!("cannot read the file: {error}; check the path"))),
        Ok(size) if size as u64 > MAX_BYTES => Err(setting.error("the file exceeds 8 MiB; check the path")),
        Ok(_) => Ok(bytes),
    }
}

/// Returns the PEM sections of type `T`, or the whole file if it is DER.
pub(crate) fn sections<T: PemObject>(
    bytes: &[u8],
    from_der: impl FnOnce(Vec<u8>) -> Option<T>,
) -> Result<Vec<T>, String> {
    let text = normalize(bytes);
    if is_der(bytes, &text)? {
        return Ok(from_der(bytes.to_vec()).into_iter().collect());
    }
    let text: String = text.split_inclusive('\n').filter(|line| !is_header(line)).collect();
    let sections: Result<_, _> = T::pem_slice_iter(text.as_bytes()).collect();
    sections.map_err(|_| MALFORMED.to_owned())
}

/// Returns the first intact PEM section whose label ends in `PRIVATE KEY`, or the whole file if it is DER.
pub(crate) fn key_section(bytes: &[u8]) -> Result<Option<Vec<u8>>, String> {
    let (text, mut problem) = (normalize(bytes), None);
    if is_der(bytes, &text)? {
        return Ok(Some(bytes.to_vec()));
    }
    for section in text.split("-----BEGIN ").skip(1) {
        let Some((kind, rest)) =
            section.split_once("PRIVATE KEY-----\n").filter(|(kind, _)| !kind.contains('\n'))
        else {
            continue;
        };
        let (body, is_closed) = rest.split_once("-----END ").map_or((rest, false), |(body, _)| (body, true));
        if body.contains("Proc-Type: 4,ENCRYPTED") {
            problem = Some(ENCRYPTED);
            continue;
        }
        let body: String = body.split_inclusive('\n').filter(|line| !is_header(line)).collect();
        let relabelled = format!("-----BEGIN PRIVATE KEY-----\n{body}-----END PRIVATE KEY-----\n");
        match PrivatePkcs8KeyDer::from_pem_slice(relabelled.as_bytes()) {
            Ok(key) if kind == "ENCRYPTED " && PrivateKeyDer::try_from(key.secret_pkcs8_der()).is_err() => {
                problem = Some(ENCRYPTED);
            }
            Ok(key) if is_closed => return Ok(Some(key.secret_pkcs8_der().to_vec())),
            _ => problem = problem.or(Some(MALFORMED)),
        }
    }
    problem.map_or(Ok(None), |problem| Err(problem.to_owned()))
}

/// Tells DER from PEM. Fails if the file is neither DER nor text, so that none of its sections is skipped unnoticed.
fn is_der(bytes: &[u8], text: &str) -> Result<bool, String> {
    let is_der = !text.contains("-----BEGIN") && bytes.first() == Some(&DER_SEQUENCE);
    // UTF-8 that was appended to UTF-16 decodes as other characters, which would hide its sections.
    let is_utf16 = Encoding::for_bom(bytes).is_some_and(|(encoding, _)| encoding != UTF_8);
    if is_utf16 && String::from_utf8_lossy(bytes).contains("-----BEGIN") {
        return Err("the file starts in UTF-16 and continues in UTF-8; save it as PEM in UTF-8".to_owned());
    }
    if !is_der && text.contains('\0') { Err(NOT_TEXT.to_owned()) } else { Ok(is_der) }
}

/// Whether the line is like `Comment: text`, which may precede the data of a section.
fn is_header(line: &str) -> bool {
    line.contains(':') && !line.starts_with("-----")
}

/// Decodes PEM, and removes the indentation and joined boundaries that editors and `cat` leave. Only the sections are read,
/// so the text around them may be invalid UTF-8.
fn normalize(bytes: &[u8]) -> String {
    let (text, ..) = UTF_8.decode(bytes);
    let separated = text.replace("-----BEGIN", "\n-----BEGIN");
    let lines = separated.split(['\r', '\n']).map(str::trim).filter(|line| !line.is_empty());
    lines.flat_map(|line| [line, "\n"]).collect()
}
