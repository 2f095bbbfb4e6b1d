//! Hands the values of a job's secrets to its program, as variables, files or settings.
//!
//! Variables never reach the disk. Files are in the attempt's `launch` directory, which is deleted when it ends.

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, symlink};
use std::path::PathBuf;

use job_guard::extras::Extras;
use records::jobs::LaunchSettings;
use records::record::{Cpus, Exit, ExitClass, Job, JobKind, secret_reference};
use syntax::text;

use super::failure;
use super::hidden::Hidden;
use super::process::{LaunchError, Start};

impl Start<'_> {
    /// Returns what the guard needs besides the spec. `process` is the job with the variables and the JVM options of
    /// this process, which are only a part of an application's.
    pub(crate) fn extras(&self, process: &Job) -> Result<Extras, Exit> {
        let (options, spec) = (&process.options, &process.spec);
        let stated = options.secret_env.iter().map(|(variable, name)| (variable.as_str(), name.as_str()));
        let configured = (spec.configuration.iter()).filter_map(|(key, value)| {
            LaunchSettings::variable_of(key, spec.engine).zip(secret_reference(value))
        });
        let variables = stated
            .chain(configured)
            .map(|(variable, name)| Ok((variable.to_owned(), self.secret_text(name)?)));
        Ok(Extras {
            cpu_millis: options.cpus.map(Cpus::millis),
            secret_variables: variables.collect::<Result<_, Exit>>()?,
            hidden: self.hidden(process)?.encode(),
        })
    }

    fn hidden(&self, process: &Job) -> Result<Hidden, Exit> {
        let mut hidden = Hidden::of(self.job, self.secrets);
        let launch = Start { job: process, ..*self }.launch_settings()?;
        launch.environment.iter().for_each(|(name, value)| hidden.add_variable(name, value));
        launch.jvm_options.iter().for_each(|option| hidden.add_jvm_option(option));
        if self.job.kind != JobKind::Process {
            self.settings().iter().for_each(|(key, value)| hidden.add_setting(key, value));
        }
        Ok(hidden)
    }

    fn secret(&self, name: &str) -> Result<&[u8], Exit> {
        let value = self.secrets.get(name).map(Vec::as_slice);
        value.ok_or_else(|| {
            failure(ExitClass::BadSecret, format!("the run was not admitted with secret {name}"))
        })
    }

    /// Returns a value as text, without the byte order mark and the last line break that editors and `echo` add.
    pub(super) fn secret_text(&self, name: &str) -> Result<String, Exit> {
        let text = text::decode(self.secret(name)?).map_err(|_| {
            let remedy = "pass it as a file, or store it as UTF-8 without NUL characters";
            failure(ExitClass::BadSecret, format!("secret {name} is not text: {remedy}"))
        })?;
        Ok(text.strip_suffix("\r\n").or_else(|| text.strip_suffix('\n')).unwrap_or(&text).to_owned())
    }

    fn secrets_dir(&self) -> PathBuf {
        self.dir.launch_dir().join("secrets")
    }

    /// Writes the files with secrets. Call it before the sandbox is prepared, which lets the job's user read them.
    pub(super) fn write_secret_files(&self) -> Result<(), LaunchError> {
        for (file, name) in &self.job.options.secret_files {
            let (path, value) = (self.secrets_dir().join(file), self.secret(name)?);
            let write = || {
                self.dir.create().and_then(|()| fs::create_dir_all(self.secrets_dir()))?;
                OpenOptions::new()
                    .write(true)
                    .create(true)
                    .truncate(true)
                    .mode(0o600)
                    .open(&path)?
                    .write_all(value)
            };
            write().map_err(|error| self.cannot_write(&error))?;
        }
        Ok(())
    }

    /// Links them into the working directory. Call it after the sandbox is prepared, which empties that.
    pub(super) fn link_secret_files(&self) -> Result<(), LaunchError> {
        for file in self.job.options.secret_files.keys() {
            let link = self.dir.current_dir().join(file);
            // An earlier job of the same id may have left one.
            let _ = fs::remove_file(&link);
            symlink(self.secrets_dir().join(file), link).map_err(|error| self.cannot_write(&error))?;
        }
        Ok(())
    }

    fn cannot_write(&self, error: &io::Error) -> LaunchError {
        let text = format!("node {} failed to write the job's secret files: {error}", self.options.name);
        LaunchError::Secrets(failure(ExitClass::CannotStart, text))
    }
}
