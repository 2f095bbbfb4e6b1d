//! Keeps a copy of each unit's config in the cluster directory, from which a host that has lost its disk gets it back.
//!
//! The host's file is the original, and operators edit it there. No backup has it.

use std::path::PathBuf;

use ctl_client::{exit::Failure, show::Progress};

use super::Site;
use crate::{
    installation::{ConfigFile, lists::replace_file, survey::Survey},
    setup::{Process, members},
};

impl Site {
    pub(crate) fn saved_config_path(&self, process: &Process) -> Result<PathBuf, Failure> {
        Ok(self.cluster_directory()?.join("processes").join(&process.name).join("config.toml"))
    }

    pub(crate) fn saved_config(&self, process: &Process) -> Result<String, Failure> {
        let path = self.saved_config_path(process)?;
        syntax::text::read(&path).map_err(|error| Failure::of_file(&path, error))
    }

    pub(crate) fn saved_settings(&self, process: &Process) -> Result<ConfigFile, Failure> {
        let path = self.saved_config_path(process)?;
        ConfigFile::parse(&self.saved_config(process)?)
            .map_err(|error| Failure::of_file(&path, error.message()))
    }

    /// True if the cluster directory has the settings in `text` for this process.
    pub fn is_saved(&self, process: &Process, text: &str) -> bool {
        self.saved_config(process).is_ok_and(|saved| ConfigFile::are_equivalent(&saved, text))
    }

    /// Saves the valid configs that `survey` has read. Returns the processes whose saved settings have changed.
    pub(crate) fn save_configs(&self, survey: &Survey) -> Result<Vec<String>, Failure> {
        let Some(directory) = &self.directory else { return Ok(Vec::new()) };
        let mut changed = Vec::new();
        for process in members::listed(directory)? {
            let Some(text) = survey.config_file(&process) else { continue };
            if !self.is_saved(&process, text) {
                changed.push(process.name.clone());
            }
            if self.saved_config(&process).ok().as_deref() != Some(text) {
                replace_file(&self.saved_config_path(&process)?, text)?;
            }
        }
        Ok(changed)
    }

    /// Like [`Self::save_configs`], and tells the operator, whose copy of the directory is now outdated.
    pub(crate) fn save_edited_configs(&self, survey: &Survey) -> Result<(), Failure> {
        let changed = self.save_configs(survey)?;
        if !changed.is_empty() {
            Progress::new().line(format!(
                "saved the config of {} in the cluster directory: update your copy of it",
                changed.join(", ")
            ));
        }
        Ok(())
    }
}
