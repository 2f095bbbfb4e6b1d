//! Translates `--enable-log-rotation` and `--log-rotation-config-json` into the `log.rotation.*` keys.

use std::time::Duration;

use serde_json::{Map, Value};
use server_runtime::ConfigError;
use server_runtime::config::ByteSize;
use server_runtime::telemetry::LogConfig;

use super::settings::Settings;

const JSON: &str = "--log-rotation-config-json";
const DAY_SECONDS: u64 = 24 * 3600;

/// Sets the rotation of `log`, whose outputs are already set. As in etcd, the JSON is read only if rotation is enabled,
/// its keys may have any case, and unknown ones are ignored.
pub(crate) fn apply(settings: &Settings, log: &mut LogConfig) -> Result<(), ConfigError> {
    if !settings.switch("--enable-log-rotation") {
        return Ok(());
    }
    let files = log.files().count();
    let is_journal = settings.text("--log-outputs") == "systemd/journal";
    if files > 1 || (files == 0 && log.output.len() == 1 && !is_journal) {
        return Err(
            settings.invalid("--log-outputs", "exactly one file path, which --enable-log-rotation needs")
        );
    }
    let rotation = &mut log.rotation;
    rotation.enable = files == 1;
    let text = Some(settings.text(JSON)).filter(|text| !text.is_empty()).unwrap_or("{}");
    let fields: Map<String, Value> = serde_json::from_str(text).map_err(|error| {
        settings.invalid(JSON, &format!("a JSON object such as {{\"maxsize\": 100}}; {error}"))
    })?;
    for (key, value) in fields.iter().filter(|(_, value)| !value.is_null()) {
        let expected =
            |what: &str| settings.invalid(JSON, &format!("a JSON object in which {key} is {what}"));
        // A negative limit is no limit.
        let limit =
            || value.as_i64().map(|it| it.max(0).unsigned_abs()).ok_or_else(|| expected("a whole number"));
        let switch = || value.as_bool().ok_or_else(|| expected("true or false"));
        match key.to_ascii_lowercase().as_str() {
            "maxsize" => match value.as_u64().ok_or_else(|| expected("a whole number of MiB, 0 or more"))? {
                0 => {}
                mebibytes => rotation.max_size = ByteSize(mebibytes.saturating_mul(1 << 20)),
            },
            "maxage" => rotation.max_age = Duration::from_secs(limit()?.saturating_mul(DAY_SECONDS)),
            "maxbackups" => rotation.max_backups = usize::try_from(limit()?).unwrap_or(usize::MAX),
            "localtime" => rotation.local_time = switch()?,
            "compress" => rotation.compress = switch()?,
            _ => {}
        }
    }
    Ok(())
}
