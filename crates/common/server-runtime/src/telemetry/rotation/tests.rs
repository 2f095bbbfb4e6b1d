//! Tests log rotation and the retention of backups, on real files.

use std::io::Read as _;
use std::os::unix::fs::PermissionsExt as _;

use super::*;

fn names(dir: &Path) -> Vec<String> {
    let mut names: Vec<_> =
        dir.read_dir().unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

fn with_max_size(bytes: u64) -> RotationConfig {
    RotationConfig { max_size: ByteSize(bytes), ..RotationConfig::default() }
}

#[test]
fn rotation_keeps_every_line_whole_and_in_order() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a.log");
    fs::write(&path, "earlier\n").unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
    let mut file = RotatingFile::open(&path, &with_max_size(100)).unwrap();
    let lines: Vec<_> = (0..120).map(|length| "x".repeat(length) + "\n").collect();
    lines.iter().for_each(|line| file.write_line(line.as_bytes()).unwrap());
    let mut all = String::new();
    for name in names(dir.path()) {
        assert!(name == "a.log" || name.len() == "a-2026-01-31T23-59-59.000.log".len(), "{name}");
        let text = fs::read_to_string(dir.path().join(&name)).unwrap();
        assert!(text.ends_with('\n') && (text.len() <= 100 || text.lines().count() == 1), "{name}: {text}");
        assert_eq!(dir.path().join(name).metadata().unwrap().mode() & 0o777, 0o600);
        all += &text;
    }
    assert_eq!(all, "earlier\n".to_owned() + &lines.concat());
}

#[test]
fn lines_are_buffered_while_the_file_cannot_be_written() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a.log");
    let mut file = RotatingFile::open(&path, &with_max_size(8 << 20)).unwrap();
    // A directory at the log's path makes every write fail. The first line fills the buffer, and is dropped later.
    fs::remove_file(&path).unwrap();
    fs::create_dir(&path).unwrap();
    for line in ["x".repeat(MAX_WAITING_BYTES), "one\n".to_owned(), "two\n".to_owned()] {
        file.write_line(line.as_bytes()).unwrap_err();
    }
    assert!(RotatingFile::open(&path, &with_max_size(100)).unwrap_err().to_string().contains("regular file"));
    fs::remove_dir(&path).unwrap();
    file.write_line(b"three\n").unwrap();
    assert_eq!(fs::read_to_string(&path).unwrap(), "one\ntwo\nthree\n");
}

#[test]
fn backups_are_deleted_by_count_and_age_and_compressed() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a.log");
    let mut backups = Backups::new(&path, &RotationConfig::default());
    let recent = [(); 2].map(|()| backups.next_path());
    let old = ["a-2001-01-01T00-00-00.000.log.gz", "a-2002-01-01T00-00-00.000.log"]
        .map(|name| dir.path().join(name));
    let others =
        ["a.log", "a-b-2001-01-01T00-00-00.000.log", "a-notes.log"].map(|name| dir.path().join(name));
    recent.iter().chain(&old).chain(&others).for_each(|path| fs::write(path, "line\n").unwrap());
    let clean_up = |config| Backups::new(&path, &config).clean_up().unwrap();
    // The default config deletes nothing, and `max_backups` deletes the oldest.
    clean_up(RotationConfig::default());
    assert_eq!(names(dir.path()).len(), 7);
    clean_up(RotationConfig { max_backups: 3, ..RotationConfig::default() });
    assert_eq!(old.each_ref().map(|path| path.exists()), [false, true]);

    // `max_age` deletes the other old backup. Compression overwrites a partial file that a crash has left.
    let compressed = recent.each_ref().map(|path| path.with_extension("log.gz"));
    fs::write(&compressed[0], "left by a crash").unwrap();
    clean_up(RotationConfig {
        max_age: Duration::from_secs(86_400),
        compress: true,
        ..RotationConfig::default()
    });
    for path in &compressed {
        let mut text = String::new();
        flate2::read::GzDecoder::new(File::open(path).unwrap()).read_to_string(&mut text).unwrap();
        assert_eq!(text, "line\n");
    }
    assert!(others.iter().all(|path| path.exists()));
    assert_eq!(names(dir.path()).len(), 5);
}
