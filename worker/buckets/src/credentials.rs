//! Finds credentials in the sources of the AWS command line, in its order. The exception is an
//! instance's metadata service, which is asked only if a variable or a profile names it, because a
//! user may not know that the host has a role.

use crate::{
    configuration::{Configuration, Profile},
    error::{BucketError, Result},
    services,
    session::{PROCESS_FIELDS, PROFILE_FIELDS, Session, VARIABLE_FIELDS},
};
use matrixai_platform::children::shell;
use std::process::{Command, Stdio};

/// The longest chain of `source_profile` settings. The limit also ends a loop.
const SOURCE_PROFILES_MAX: usize = 8;
const INSTANCE_SOURCE: &str = "Ec2InstanceMetadata";
const METADATA_DISABLED: &str = "AWS_EC2_METADATA_DISABLED";
const EXPORT_ARGUMENTS: [&str; 2] = ["configure", "export-credentials"];
const DEFAULT_SESSION_NAME: &str = "matrixai";

/// Returns the credentials of the first source that has some, or `None` for anonymous access.
pub(crate) fn find(configuration: &Configuration<'_>) -> Result<Option<Session>> {
    if let Some(session) = from_variables(configuration)? {
        return Ok(Some(session));
    }
    if let Some(session) = from_profile(configuration, &configuration.selected, 0)? {
        return Ok(Some(session));
    }
    if let Some(session) = services::container(configuration)? {
        return Ok(Some(session));
    }
    if let Some(endpoint) = instance_endpoint(configuration, &configuration.selected) {
        return services::instance(endpoint).map(Some);
    }
    // The command line may know a further source. It fails if it has none or is not installed.
    let mut export = command(configuration, Command::new("aws"), &configuration.selected);
    Ok(run(export.args(EXPORT_ARGUMENTS).stderr(Stdio::null())).ok())
}

/// Returns the address of the instance's metadata service, if a variable, the selected profile or this
/// profile names that service and no variable disables it.
pub(crate) fn instance_endpoint<'a>(
    configuration: &'a Configuration<'_>,
    profile: &Profile,
) -> Option<&'a str> {
    let is =
        |value: Option<&str>, word: &str| value.is_some_and(|of| of.eq_ignore_ascii_case(word));
    if is(configuration.variable(METADATA_DISABLED), "true") {
        return None;
    }
    let uses_ipv6 = is(configuration.setting("ec2_metadata_service_endpoint_mode"), "ipv6");
    let usual = if uses_ipv6 { "http://[fd00:ec2::254]" } else { "http://169.254.169.254" };
    let is_source = is(profile.get("credential_source"), INSTANCE_SOURCE);
    configuration.setting("ec2_metadata_service_endpoint").or(is_source.then_some(usual))
}

fn from_variables(configuration: &Configuration<'_>) -> Result<Option<Session>> {
    Session::read(VARIABLE_FIELDS, |name| configuration.variable(name))
}

/// Returns the credentials of a profile. `depth` is 0 for the selected profile, and otherwise counts
/// the `source_profile` settings that have led to this one.
fn from_profile(
    configuration: &Configuration<'_>,
    profile: &Profile,
    depth: usize,
) -> Result<Option<Session>> {
    // The keys of a source profile outrank its role, so that a profile can be its own source.
    let supplies_keys = depth > 0 && profile.has("aws_access_key_id");
    if let Some(role) = profile.get("role_arn")
        && !profile.has("web_identity_token_file")
        && !supplies_keys
    {
        return assume_role(configuration, (profile, depth), role).map(Some);
    }
    if let Some(session) = from_web_identity(configuration, profile, depth)? {
        return Ok(Some(session));
    }
    if profile.has("sso_session") || profile.has("sso_start_url") {
        return export(configuration, profile).map(Some);
    }
    if !profile.has_keys_in_credentials_file {
        if profile.has("login_session") {
            return export(configuration, profile).map(Some);
        }
        if let Some(line) = profile.get("credential_process") {
            let printed = run(&mut command(configuration, shell(line), profile));
            return printed.map(Some).map_err(|reason| {
                invalid(profile, &format!("has a credential process that failed: {reason}"))
            });
        }
    }
    own_keys(profile)
}

fn own_keys(profile: &Profile) -> Result<Option<Session>> {
    Session::read(PROFILE_FIELDS, |key| profile.get(key))
}

fn assume_role(
    configuration: &Configuration<'_>,
    (profile, depth): (&Profile, usize),
    role: &str,
) -> Result<Session> {
    // The command line asks for the code on the terminal, and caches the session.
    if profile.has("mfa_serial") {
        return export(configuration, profile);
    }
    let caller = match (profile.get("source_profile"), profile.get("credential_source")) {
        (Some(_), Some(_)) => {
            return Err(invalid(profile, "has both source_profile and credential_source"));
        }
        (Some(_), None) if depth == SOURCE_PROFILES_MAX => {
            return Err(invalid(
                profile,
                "is in a loop of source profiles, or in too long a chain",
            ));
        }
        (Some(name), None) => {
            from_profile(configuration, &configuration.profile(name)?, depth + 1)?
        }
        (None, Some(source)) => match source.to_ascii_lowercase().as_str() {
            "environment" => from_variables(configuration)?,
            "ecscontainer" => services::container(configuration)?,
            _ if source.eq_ignore_ascii_case(INSTANCE_SOURCE) => {
                instance_endpoint(configuration, profile).map(services::instance).transpose()?
            }
            _ => return Err(invalid(profile, "has an unknown credential_source")),
        },
        (None, None) => own_keys(profile)?,
    };
    let caller = caller.ok_or_else(|| {
        let reason = "has no credentials with which to assume its role: check its source_profile or \
                      credential_source";
        invalid(profile, reason)
    })?;
    let name = profile.get("role_session_name").unwrap_or(DEFAULT_SESSION_NAME);
    let mut parameters =
        vec![("Action", "AssumeRole"), ("RoleArn", role), ("RoleSessionName", name)];
    parameters.extend(profile.get("external_id").map(|id| ("ExternalId", id)));
    parameters.extend(profile.get("duration_seconds").map(|seconds| ("DurationSeconds", seconds)));
    services::sts(configuration, Some(&caller.credentials), &parameters)
}

fn from_web_identity(
    configuration: &Configuration<'_>,
    profile: &Profile,
    depth: usize,
) -> Result<Option<Session>> {
    // Variables do not apply to a source profile.
    let setting =
        |key: &str| if depth == 0 { configuration.setting(key) } else { profile.get(key) };
    let Some(path) = setting("web_identity_token_file") else { return Ok(None) };
    let role = setting("role_arn").ok_or_else(|| {
        let reason =
            "a web identity token needs a role: set AWS_ROLE_ARN or the profile's role_arn";
        BucketError::Invalid(reason.to_owned())
    })?;
    let token = services::read_token(path)?;
    let parameters = [
        ("Action", "AssumeRoleWithWebIdentity"),
        ("RoleArn", role),
        ("RoleSessionName", setting("role_session_name").unwrap_or(DEFAULT_SESSION_NAME)),
        ("WebIdentityToken", token.as_str()),
    ];
    services::sts(configuration, None, &parameters).map(Some)
}

/// Asks the AWS command line for the credentials of a profile that needs its cached sign-in.
fn export(configuration: &Configuration<'_>, profile: &Profile) -> Result<Session> {
    let mut export = command(configuration, Command::new("aws"), profile);
    run(export.args(EXPORT_ARGUMENTS).args(["--profile", profile.name.as_str()])).map_err(|reason| {
        let reason = format!(
            "needs `aws configure export-credentials`, which failed: {reason}. Install version 2 of \
             the AWS command line, and sign in with `aws login` or `aws sso login`"
        );
        invalid(profile, &reason)
    })
}

/// Prepares a program that supplies a profile's credentials. AWS's tools would fall back to the
/// instance's metadata service, so it is disabled unless the profile or one of its sources names it.
fn command(configuration: &Configuration<'_>, program: Command, profile: &Profile) -> Command {
    let source_of = |of: &Profile| configuration.profile(of.get("source_profile")?).ok();
    let names_instance = |of: &Profile| instance_endpoint(configuration, of).is_some();
    let mut sources =
        std::iter::successors(source_of(profile), source_of).take(SOURCE_PROFILES_MAX);
    let mut command = configuration.command(program);
    if !names_instance(profile) && !sources.any(|source| names_instance(&source)) {
        command.env(METADATA_DISABLED, "true");
    }
    command.stderr(Stdio::inherit());
    command
}

/// Runs a program that prints credentials in the JSON of AWS's `credential_process`. The error is the
/// reason for its failure.
fn run(command: &mut Command) -> std::result::Result<Session, String> {
    #[cfg(test)]
    crate::tests::assert_confined(command);
    let output = command.output().map_err(|error| error.to_string())?;
    Session::from_json(PROCESS_FIELDS, &output.stdout)
        .filter(|_| output.status.success())
        .ok_or_else(|| "it printed no credentials".to_owned())
}

fn invalid(profile: &Profile, predicate: &str) -> BucketError {
    BucketError::Invalid(format!("the AWS profile {:?} {predicate}", profile.name))
}
