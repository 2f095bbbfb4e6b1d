//! Parses a restart strategy from Flink's configuration keys, values and duration syntax.

use std::collections::BTreeMap;

use crate::record::{Backoff, RestartStrategy};
use crate::rejection::Rejection;

/// The key that names the strategy.
pub const STRATEGY_TYPE: &str = "restart-strategy.type";
/// The name of that key in older Flink versions.
const OLD_STRATEGY_TYPE: &str = "restart-strategy";
const ATTEMPTS: &str = "restart-strategy.fixed-delay.attempts";
const DELAY: &str = "restart-strategy.fixed-delay.delay";
const INITIAL: &str = "restart-strategy.exponential-delay.initial-backoff";
const MAX: &str = "restart-strategy.exponential-delay.max-backoff";
const MULTIPLIER: &str = "restart-strategy.exponential-delay.backoff-multiplier";
const RESET: &str = "restart-strategy.exponential-delay.reset-backoff-threshold";
const JITTER: &str = "restart-strategy.exponential-delay.jitter-factor";
const ATTEMPTS_BEFORE_RESET: &str = "restart-strategy.exponential-delay.attempts-before-reset-backoff";

/// The maximum delay or threshold. A larger value is most likely a wrong time unit.
const MAX_DURATION_MS: u64 = 365 * 24 * 3600 * 1000;
/// At this factor any delay reaches the maximum within a few failures, so a larger one is pointless.
const MAX_MULTIPLIER: f64 = 1000.0;

/// Reads the restart strategy from a run's configuration. A key that is not set there comes from `defaults`, and then
/// from Flink's defaults. An error names the key and the valid values.
pub fn restart_strategy(
    configuration: &BTreeMap<String, String>,
    defaults: &BTreeMap<String, String>,
) -> Result<RestartStrategy, Rejection> {
    let settings = Settings { configuration, defaults };
    let Some((key, name)) = settings.strategy() else { return Ok(RestartStrategy::default()) };
    match name.to_ascii_lowercase().as_str() {
        "on-container-loss" => Ok(RestartStrategy::OnContainerLoss),
        "none" | "off" | "disable" => Ok(RestartStrategy::None),
        "fixed-delay" | "fixeddelay" => settings.fixed_delay(),
        "exponential-delay" | "exponentialdelay" => settings.exponential_delay(),
        _ => {
            let expected = "none, fixed-delay, exponential-delay or on-container-loss";
            Err(invalid_value(key, name, expected))
        }
    }
}

/// Rejects a parameter of another strategy than the run's, which would have no effect.
pub fn check_restart_keys(
    configuration: &BTreeMap<String, String>,
    strategy: &RestartStrategy,
) -> Result<(), Rejection> {
    for key in configuration.keys() {
        let parameter = key.strip_prefix("restart-strategy.").and_then(|rest| rest.split_once('.'));
        let Some((named, _)) = parameter.filter(|(named, _)| *named != strategy.as_str()) else { continue };
        let remedy = match named {
            "fixed-delay" | "exponential-delay" => {
                format!("set {STRATEGY_TYPE} to {named}, or remove the key")
            }
            _ => "engine process restarts with fixed-delay or exponential-delay".to_owned(),
        };
        return Err(Rejection::bad_request(format!(
            "{key} has no effect with the restart strategy {}: {remedy}",
            strategy.as_str()
        )));
    }
    Ok(())
}

struct Settings<'a> {
    configuration: &'a BTreeMap<String, String>,
    defaults: &'a BTreeMap<String, String>,
}

impl<'a> Settings<'a> {
    fn get(&self, key: &str) -> Option<&'a str> {
        self.configuration.get(key).or_else(|| self.defaults.get(key)).map(|text| text.trim())
    }

    /// The run's setting takes precedence over the default, whichever of the two key names each uses.
    fn strategy(&self) -> Option<(&'static str, &'a str)> {
        let named = |settings: &'a BTreeMap<String, String>| {
            let keys = [STRATEGY_TYPE, OLD_STRATEGY_TYPE];
            keys.into_iter().find_map(|key| Some((key, settings.get(key)?.trim())))
        };
        named(self.configuration).or_else(|| named(self.defaults))
    }

    fn fixed_delay(&self) -> Result<RestartStrategy, Rejection> {
        let attempts = self.integer(ATTEMPTS)?.unwrap_or(1);
        Ok(RestartStrategy::fixed_delay(attempts, self.duration(DELAY, 0, 1000)?))
    }

    fn exponential_delay(&self) -> Result<RestartStrategy, Rejection> {
        let initial_ms = self.duration(INITIAL, 1, 1000)?;
        let max_ms = self.duration(MAX, 1, 60_000)?;
        if max_ms < initial_ms {
            let expected = format!("at least {INITIAL}, which is {initial_ms} ms");
            return Err(invalid_value(MAX, self.get(MAX).unwrap_or("1 min"), &expected));
        }
        let backoff = Backoff {
            initial_ms,
            max_ms,
            multiplier_permille: self.permille(MULTIPLIER, 1.0, MAX_MULTIPLIER, 1.5)?,
            reset_ms: self.duration(RESET, 1, 3_600_000)?,
            jitter_permille: self.permille(JITTER, 0.0, 1.0, 0.1)?,
            attempts: match self.get(ATTEMPTS_BEFORE_RESET) {
                Some("infinite") => None,
                _ => self.integer(ATTEMPTS_BEFORE_RESET)?,
            },
            extra: Default::default(),
        };
        Ok(RestartStrategy::ExponentialDelay(backoff))
    }

    fn integer(&self, key: &str) -> Result<Option<u32>, Rejection> {
        let Some(text) = self.get(key) else { return Ok(None) };
        let number = text.parse().ok().filter(|number| i32::try_from(*number).is_ok());
        number.map(Some).ok_or_else(|| invalid_value(key, text, "a whole number from 0 to 2147483647"))
    }

    fn permille(&self, key: &str, least: f64, most: f64, default: f64) -> Result<u32, Rejection> {
        let text = self.get(key);
        let number = text.map_or(Some(default), |text| text.parse().ok());
        let fits = number.filter(|number| (least..=most).contains(number));
        let number = fits.ok_or_else(|| {
            invalid_value(key, text.unwrap_or_default(), &format!("a number from {least} to {most}"))
        })?;
        Ok((number * 1000.0).round() as u32)
    }

    fn duration(&self, key: &str, least_ms: u64, default_ms: u64) -> Result<u64, Rejection> {
        let Some(text) = self.get(key) else { return Ok(default_ms) };
        let millis = syntax::duration::flink_millis(text)
            .filter(|millis| (least_ms..=MAX_DURATION_MS).contains(millis));
        millis.ok_or_else(|| {
            let expected = format!(
                "a duration of {least_ms} ms to 365 d such as 10 s, 500 ms or 1 min (d, h, min, s, ms; a number \
                 alone is milliseconds)"
            );
            invalid_value(key, text, &expected)
        })
    }
}

fn invalid_value(key: &str, text: &str, expected: &str) -> Rejection {
    Rejection::bad_request(format!("{key} = \"{text}\": expected {expected}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rejection::Class;

    fn map(settings: &[(&str, &str)]) -> BTreeMap<String, String> {
        settings.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    fn of(job: &[(&str, &str)], defaults: &[(&str, &str)]) -> Result<RestartStrategy, Rejection> {
        restart_strategy(&map(job), &map(defaults))
    }

    #[test]
    fn flinks_names_and_defaults() {
        assert_eq!(of(&[], &[]).unwrap(), RestartStrategy::OnContainerLoss);
        for name in ["none", "off", "disable", "None"] {
            assert_eq!(of(&[(STRATEGY_TYPE, name)], &[]).unwrap(), RestartStrategy::None);
        }
        let fixed = RestartStrategy::fixed_delay(1, 1000);
        assert_eq!(of(&[(OLD_STRATEGY_TYPE, "fixeddelay")], &[]).unwrap(), fixed);
        let growing = Backoff {
            initial_ms: 1000,
            max_ms: 60_000,
            multiplier_permille: 1500,
            reset_ms: 3_600_000,
            jitter_permille: 100,
            attempts: None,
            extra: Default::default(),
        };
        let growing = RestartStrategy::ExponentialDelay(growing);
        assert_eq!(of(&[(STRATEGY_TYPE, "exponential-delay")], &[]).unwrap(), growing);
    }

    #[test]
    fn a_job_overrides_the_defaults_key_by_key() {
        let defaults = [(STRATEGY_TYPE, "fixed-delay"), (ATTEMPTS, "5"), (DELAY, "2 min")];
        let fixed = RestartStrategy::fixed_delay;
        assert_eq!(of(&[], &defaults).unwrap(), fixed(5, 120_000));
        assert_eq!(of(&[(ATTEMPTS, "0")], &defaults).unwrap(), fixed(0, 120_000));
        assert_eq!(of(&[(OLD_STRATEGY_TYPE, "none")], &defaults).unwrap(), RestartStrategy::None);
        let job = [
            (STRATEGY_TYPE, "exponential-delay"),
            (INITIAL, "10ms"),
            (MAX, "1 h"),
            (MULTIPLIER, "2.5"),
            (RESET, "1 d"),
            (JITTER, "0"),
            (ATTEMPTS_BEFORE_RESET, "4"),
        ];
        let growing = Backoff {
            initial_ms: 10,
            max_ms: 3_600_000,
            multiplier_permille: 2500,
            reset_ms: 86_400_000,
            jitter_permille: 0,
            attempts: Some(4),
            extra: Default::default(),
        };
        assert_eq!(of(&job, &defaults).unwrap(), RestartStrategy::ExponentialDelay(growing.clone()));
        assert_eq!(of(&[], &job).unwrap(), RestartStrategy::ExponentialDelay(growing));
    }

    #[test]
    fn a_value_that_cannot_be_is_named_with_what_would_fit() {
        let fixed = (STRATEGY_TYPE, "fixed-delay");
        let growing = (STRATEGY_TYPE, "exponential-delay");
        for (settings, says) in [
            ([(STRATEGY_TYPE, "failure-rate"), fixed], "expected none, fixed-delay, exponential-delay"),
            ([(STRATEGY_TYPE, "fixed-dealy"), fixed], "restart-strategy.type = \"fixed-dealy\""),
            ([fixed, (ATTEMPTS, "-1")], "fixed-delay.attempts = \"-1\": expected a whole number"),
            ([fixed, (ATTEMPTS, "2147483648")], "2147483647"),
            ([fixed, (DELAY, "1 fortnight")], "such as 10 s"),
            ([fixed, (DELAY, "99999999999999999 d")], "365 d"),
            ([growing, (INITIAL, "0")], "a duration of 1 ms"),
            ([growing, (MAX, "10 ms")], "initial-backoff, which is 1000 ms"),
            ([growing, (INITIAL, "2 min")], "max-backoff = \"1 min\""),
            ([growing, (MULTIPLIER, "0.9")], "a number from 1 to 1000"),
            ([growing, (MULTIPLIER, "NaN")], "a number from 1 to 1000"),
            ([growing, (JITTER, "1.1")], "a number from 0 to 1"),
            ([growing, (ATTEMPTS_BEFORE_RESET, "many")], "a whole number"),
        ] {
            // The first of two equal keys counts.
            let settings: Vec<_> = settings.into_iter().rev().collect();
            let rejection = of(&settings, &[]).unwrap_err();
            assert_eq!(rejection.class, Class::BadRequest);
            assert!(rejection.text.contains(says), "{} has no {says}", rejection.text);
        }
    }

    #[test]
    fn a_delay_may_be_written_like_other_config_durations() {
        let job = [(STRATEGY_TYPE, "fixed-delay"), ("restart-strategy.fixed-delay.delay", "1m30s")];
        assert_eq!(of(&job, &[]).unwrap(), RestartStrategy::fixed_delay(1, 90_000));
    }
}
