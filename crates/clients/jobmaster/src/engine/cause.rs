//! Finds the cause of a failed JVM in its output, for the job's record.

use job_guard::logs;
use job_guard::spec::{AttemptDir, ExitRecord, Spec};
use server_runtime::ByteSize;

use super::process::has_main_thrown;
use crate::config::limits::{CAUSE_BYTES, CAUSE_LINES};

/// The lines at the end of a stream that are searched.
const SEARCHED_LINES: usize = 1000;
/// How the JVM starts the stack trace of main(), and how the entry class reports an exception that the JVM has not printed.
const UNCAUGHT: &str = "Exception in thread \"main\" ";
const UNPRINTED: &str = "main() threw ";
const CAUSED_BY: &str = "Caused by: ";
/// The frames that are kept of each exception of a long stack trace.
const KEPT_FRAMES: usize = 3;
const THROWN_CODE: i32 = 1;
/// The exit code of `-XX:+ExitOnOutOfMemoryError`, and what it prints to stdout before the error.
const OUT_OF_MEMORY_CODE: i32 = 3;
const TERMINATING: &str = "Terminating due to ";
const OUT_OF_MEMORY: &str = "java.lang.OutOfMemoryError";

/// Returns the last lines of stderr, or those with the exception of main(). A hint precedes a known failure.
pub(super) fn text(dir: &AttemptDir, spec: &Spec, exit: &ExitRecord) -> String {
    let code = if has_main_thrown(dir) { Some(THROWN_CODE) } else { exit.code };
    let text = from_output(dir, code);
    match memory_hint(dir, spec, &text) {
        Some(hint) => format!("{hint}\n{text}").trim_end().to_owned(),
        None => text,
    }
}

fn from_output(dir: &AttemptDir, code: Option<i32>) -> String {
    let stderr = logs::last_lines(dir.path(), "stderr", SEARCHED_LINES);
    let mut lines: Vec<&str> = stderr.lines().collect();
    if code == Some(THROWN_CODE) {
        end_with_exception(&mut lines);
    }
    let out_of_memory = if code == Some(OUT_OF_MEMORY_CODE) { out_of_memory(dir) } else { None };
    lines.extend(out_of_memory.as_deref());
    let lines = lines[lines.len().saturating_sub(CAUSE_LINES)..].join("\n");
    let cut = lines.len().saturating_sub(CAUSE_BYTES);
    let start = (cut..=lines.len()).find(|at| lines.is_char_boundary(*at)).unwrap_or(lines.len());
    let lines = &lines[start..];
    let flink_is_missing =
        ["NoClassDefFoundError: org/apache/flink", "ClassNotFoundException: org.apache.flink"];
    if flink_is_missing.iter().any(|sign| lines.contains(sign)) {
        return format!(
            "this JAR needs a Flink cluster: Flink's classes are missing; submit it with mode application, or with engine=flink for a session cluster\n{lines}"
        );
    }
    lines.to_owned()
}

/// Drops what other threads and shutdown hooks have printed after the exception of main(), and shortens a long trace.
fn end_with_exception(lines: &mut Vec<&str>) {
    let Some(start) = lines.iter().rposition(|line| line.contains(UNCAUGHT) || line.contains(UNPRINTED))
    else {
        return;
    };
    let rest = lines.split_off(start + 1);
    if !lines[start].contains(UNCAUGHT) {
        return;
    }
    // A message may have several lines, but after a frame only a cause continues the trace.
    let is_frame = |line: &str| line.starts_with('\t');
    let ends_trace =
        |pair: &[&str]| is_frame(pair[0]) && !is_frame(pair[1]) && !pair[1].starts_with(CAUSED_BY);
    let trace = &rest[..rest.windows(2).position(ends_trace).map_or(rest.len(), |last| last + 1)];
    let mut frames = 0;
    for line in trace {
        frames = if is_frame(line) { frames + 1 } else { 0 };
        if frames <= KEPT_FRAMES || trace.len() < CAUSE_LINES {
            lines.push(line);
        }
    }
}

fn out_of_memory(dir: &AttemptDir) -> Option<String> {
    let stdout = logs::last_lines(dir.path(), "stdout", CAUSE_LINES);
    let error =
        stdout.rsplit_once(TERMINATING)?.1.lines().next().filter(|line| line.starts_with(OUT_OF_MEMORY))?;
    Some(format!(
        "{error}; raise the run's memory or -Xmx, or set -XX:-ExitOnOutOfMemoryError if the program handles this error"
    ))
}

/// Names the memory limit if it is why the program failed.
fn memory_hint(dir: &AttemptDir, spec: &Spec, cause: &str) -> Option<String> {
    let limit = ByteSize(spec.limits.memory_bytes?);
    let limit =
        format!("its memory limit of {limit} (the run's memory, or else engine.process.limits.memory)");
    if dir.exceeded_memory() {
        return Some(format!("the job was killed because it exceeded {limit}"));
    }
    cause.contains(OUT_OF_MEMORY).then(|| {
        format!(
            "the JVM ran out of memory under {limit}; its heap gets a quarter of that unless \
             env.java.opts.all sets -Xmx"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cause(code: i32, stdout: &str, stderr: &str) -> String {
        let tmp = tempfile::tempdir().unwrap();
        std::fs::write(tmp.path().join("stdout"), stdout).unwrap();
        std::fs::write(tmp.path().join("stderr"), stderr).unwrap();
        from_output(&AttemptDir::at(tmp.path()), Some(code))
    }

    #[test]
    fn a_missing_flink_gets_a_hint() {
        let text =
            cause(1, "", &format!("{UNCAUGHT}java.lang.NoClassDefFoundError: org/apache/flink/api/Foo\n"));
        assert!(text.starts_with("this JAR needs a Flink cluster: "), "{text}");
        assert!(text.contains("NoClassDefFoundError"));
    }

    #[test]
    fn the_exception_of_main_is_neither_cut_off_nor_pushed_out() {
        let trace =
            |frames| format!("{UNCAUGHT}A: one\ntwo\n{0}Caused by: B\n{0}", "\tat X\n".repeat(frames));
        let later = "closing\n".repeat(50);
        assert_eq!(
            cause(1, "", &format!("before\n{}{later}", trace(5))),
            format!("before\n{}", trace(5)).trim_end()
        );
        assert_eq!(cause(1, "", &format!("{}{later}", trace(50))), trace(KEPT_FRAMES).trim_end());
        assert_eq!(cause(1, "", &format!("{UNPRINTED}A\n{later}")), "main() threw A");
        // With another exit code, the exception is that of a child process.
        assert!(cause(2, "", &format!("{}{later}", trace(5))).ends_with("closing"));
    }

    #[test]
    fn an_exit_for_lack_of_heap_is_named() {
        let stdout = "50%Terminating due to java.lang.OutOfMemoryError: Java heap space\n";
        assert!(
            cause(3, stdout, "log\n").starts_with("log\njava.lang.OutOfMemoryError: Java heap space; raise")
        );
        assert_eq!(cause(3, "Terminating due to bad input\n", "log\n"), "log");
    }
}
