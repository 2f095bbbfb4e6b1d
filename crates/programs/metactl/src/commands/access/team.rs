//! Implements `metactl team`: creates teams, changes their members, and hands records to a team.

use clap::Subcommand;
use ctl_client::{
    cli::Globals,
    exit::{CommandResult, Failure},
    show,
};
use installer::setup::reserve_certificate_names;
use records::ownership::describe_owner;
use records::record::UserRole;
use records::teams::check_name;
use rest_types::TeamRow;

const EXAMPLES: &str = "Examples:
  metactl team create payments --private
  metactl team add payments group:payments-dev --role submitter
  metactl team add payments alice@example.com --role admin
  metactl team transfer payments --from alice@example.com
  metactl --team payments deployment apply -f prices.yaml

A team is named team:NAME where a user could stand: in quota set, secret put --allow and team transfer --from.";

/// Manage the teams that own runs, deployments, schedules, packages and secrets.
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub(crate) enum Team {
    /// Create a team, or make an existing one private or public.
    Create {
        /// Name of the team.
        #[arg(value_parser = team_name)]
        name: String,
        /// Let only its members and the cluster's admins read what it owns.
        #[arg(long, conflicts_with = "public")]
        private: bool,
        /// Let every viewer read what it owns, which is the default of a new team.
        #[arg(long)]
        public: bool,
    },
    /// List the teams with their members.
    List,
    /// Give a user or a group a role in a team.
    Add {
        /// Name of the team.
        #[arg(value_parser = team_name)]
        name: String,
        /// A user, or group:NAME for a group of the identity provider.
        member: String,
        /// viewer (read), submitter (also create and change all that the team owns) or admin (also change its members).
        #[arg(long)]
        role: UserRole,
    },
    /// Remove a user or a group from a team. The team's jobs keep running.
    Remove {
        /// Name of the team.
        #[arg(value_parser = team_name)]
        name: String,
        /// A user, or group:NAME.
        member: String,
    },
    /// Hand everything that a user or another team owns to a team. No job restarts.
    Transfer {
        /// Name of the team that gets it.
        #[arg(value_parser = team_name)]
        name: String,
        /// A user, or team:NAME.
        #[arg(long, value_name = "OWNER")]
        from: String,
    },
    /// Delete a team that owns nothing. A later team of its name gets none of its rights or its history.
    Delete {
        /// Name of the team.
        #[arg(value_parser = team_name)]
        name: String,
    },
}

fn team_name(text: &str) -> Result<String, String> {
    check_name(text).map(|()| text.to_owned()).map_err(|rejection| rejection.text)
}

impl Team {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        let (client, with_check) =
            (globals.client(), |failure: Failure| failure.with_check_command("team list"));
        match self {
            Self::Create { name, private, public } => {
                client.put_team(&name, (private || public).then_some(private)).await.map_err(with_check)?;
                let is_private =
                    client.teams().await?.teams.iter().any(|team| team.name == name && team.private);
                show::done(globals, format!("team {name} is {}", visibility(is_private)))
            }
            Self::List => {
                let teams = client.teams().await?.teams;
                let rows: Vec<_> = teams.iter().map(cells).collect();
                show::rows(globals, &teams, &["name", "visibility", "your-role", "members"], &rows)
            }
            Self::Add { name, member, role } => {
                reserve_certificate_names(globals).await;
                client.set_member(&name, &member, Some(role)).await.map_err(with_check)?;
                show::done(globals, format!("{member} has the role {role} in team {name}"))
            }
            Self::Remove { name, member } => {
                client.set_member(&name, &member, None).await.map_err(with_check)?;
                show::done(globals, format!("removed {member} from team {name}"))
            }
            Self::Transfer { name, from } => {
                let done = client.transfer(&name, &from).await?;
                let moved: Vec<_> =
                    done.moved.iter().map(|(kind, count)| format!("{kind}: {count}")).collect();
                let text = match moved.is_empty() {
                    true => format!("{} owns nothing to hand over", describe_owner(&from)),
                    false => {
                        format!("handed to team {name} from {}: {}", describe_owner(&from), moved.join(", "))
                    }
                };
                show::result(globals, &done, text)
            }
            Self::Delete { name } => {
                client.delete_team(&name).await.map_err(with_check)?;
                show::done(globals, format!("deleted team {name}"))
            }
        }
    }
}

fn visibility(is_private: bool) -> &'static str {
    if is_private { "private" } else { "public" }
}

fn cells(TeamRow { name, private, role, members, .. }: &TeamRow) -> Vec<String> {
    let members: Vec<_> = members.iter().flatten().map(|(member, role)| format!("{member}={role}")).collect();
    let role = role.map(|role| role.to_string()).unwrap_or_default();
    vec![name.clone(), visibility(*private).to_owned(), role, members.join(",")]
}
