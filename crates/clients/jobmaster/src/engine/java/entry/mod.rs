//! Writes `entry.jar`, whose class calls a job's main() and ends the JVM if that throws. The classes are committed
//! beside their sources, so that the build needs no JDK.

#[cfg(test)]
mod tests;

use std::fs;
use std::io::{self, Cursor, Write};
use std::path::{Path, PathBuf};

use flink_api::jar::class_file;
use flink_api::startable::check_class_name;
use zip::write::SimpleFileOptions;
use zip::{CompressionMethod, ZipWriter};

/// The class that the JVM starts. Its first argument is the program's class.
pub(super) const CLASS: &str = "metastore.launch.Entry";
/// The options with the values that the class gives to `sun.java.command` and `java.class.path`.
pub(super) const JAR_OPTION: &str = "-Dmetastore.launch.jar=";
pub(super) const CLASS_PATH_OPTION: &str = "-Dmetastore.launch.class-path=";

const PACKAGE: &str = "metastore/launch/";
const CALLER: &str = "Caller";
const CLASSES: [(&str, &[u8]); 4] = [
    ("Entry", include_bytes!("Entry.class")),
    (CALLER, include_bytes!("Caller.class")),
    ("Exit", include_bytes!("Exit.class")),
    ("Exit$Halt", include_bytes!("Exit$Halt.class")),
];
/// The longest name of a class that is called directly. A class file allows 65,535 bytes.
const MAX_NAME_BYTES: usize = 4096;

/// Writes the JAR for the class `program` into `dir`, and returns its path. It has no manifest, which would hide the
/// program's.
pub(super) fn write(dir: &Path, program: &str) -> io::Result<PathBuf> {
    let name = program.replace('.', "/");
    let caller = format!("{name}$$Caller");
    // Class files have their own encoding of characters beyond 16 bits.
    let is_plain = check_class_name(program).is_ok()
        && name.len() <= MAX_NAME_BYTES
        && name.chars().all(|c| c.len_utf16() == 1);
    let mut jar = ZipWriter::new(Cursor::new(Vec::new()));
    // Without the caller, the entry class uses reflection.
    for (class, bytes) in CLASSES.into_iter().filter(|(class, _)| is_plain || *class != CALLER) {
        let mut bytes = bytes.to_vec();
        if is_plain {
            for (from, to) in [(CALLER, &caller), ("StaticProgram", &name), ("InstanceProgram", &name)] {
                rename(&mut bytes, &format!("{PACKAGE}{from}"), to);
            }
        }
        let path = if class == CALLER { class_file(&caller) } else { format!("{PACKAGE}{class}.class") };
        jar.start_file(path, SimpleFileOptions::default().compression_method(CompressionMethod::Stored))?;
        jar.write_all(&bytes)?;
    }
    let path = dir.join("entry.jar");
    fs::write(&path, jar.finish()?.into_inner())?;
    Ok(path)
}

/// Replaces a name in a class file, if it has it. The name is one constant, and the file has no offsets to adjust.
fn rename(class: &mut Vec<u8>, from: &str, to: &str) {
    const UTF8_TAG: u8 = 1;
    let constant =
        |text: &str| [&[UTF8_TAG][..], &(text.len() as u16).to_be_bytes(), text.as_bytes()].concat();
    let old = constant(from);
    if let Some(at) = class.windows(old.len()).position(|bytes| bytes == old) {
        class.splice(at..at + old.len(), constant(to));
    }
}
