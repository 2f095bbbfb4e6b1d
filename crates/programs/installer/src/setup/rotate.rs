//! Implements `metactl cluster rotate-ca`: replaces the CA in three steps, so that processes always trust each other.

use clap::{Args, ValueEnum};
use ctl_client::{
    cli::Globals,
    exit::{CONFLICT, CommandResult, Failure},
    show,
};

use super::DISTRIBUTE;
use super::issuer::{Issuer, Validity};
use super::location::Location;

/// The flags of `cluster rotate-ca`.
#[derive(Debug, Args)]
#[command(after_help = "Distribute each step's files to every host and user before you run the next step.")]
pub struct RotateCa {
    /// Step of the rotation to run.
    #[arg(value_enum)]
    step: Step,
    #[command(flatten)]
    validity: Validity,
    #[command(flatten)]
    location: Location,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Step {
    /// Generate a new CA and add it to every CA bundle.
    Start,
    /// Reissue every certificate from the new CA.
    Reissue,
    /// Remove the old CA from every CA bundle.
    Finish,
}

impl RotateCa {
    pub(crate) fn run(self, globals: &Globals) -> CommandResult {
        let (directory, mut issuer) = Issuer::open(&self.location)?;
        let newest = issuer.state.trusted.last().copied().unwrap_or(issuer.state.signer);
        let (next, name) = match issuer.state.trusted.len() {
            0 | 1 => (Step::Start, "start"),
            _ if issuer.state.signer != newest => (Step::Reissue, "reissue"),
            _ => (Step::Finish, "finish"),
        };
        if self.step != next {
            return Err(Failure::new(CONFLICT, format!("the next step is 'cluster rotate-ca {name}'")));
        }
        let message = match self.step {
            Step::Start => {
                issuer.add_authority()?;
                "Added a new CA to every ca.crt; users need theirs before 'rotate-ca reissue'.".to_owned()
            }
            Step::Reissue => {
                issuer.state.signer = newest;
                let count = issuer.renew_all(self.validity)?;
                format!(
                    "Issued {count} certificates from the new CA; users need theirs before 'rotate-ca finish'."
                )
            }
            Step::Finish => {
                issuer.state.trusted = vec![newest];
                "Removed the old CA from every ca.crt.".to_owned()
            }
        };
        issuer.save(&directory)?;
        show::done(globals, format!("{message} {DISTRIBUTE}"))
    }
}
