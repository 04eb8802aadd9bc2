//! Tests of the sources of credentials and of their renewal. Each service is a mock on loopback, and
//! `aws` is a script.

use super::{NO_PROGRAMS, answer, mock, settings, variables};
use crate::{
    AwsSettings, configuration::Configuration, credentials, error::Result, services, sigv4,
};
use jiff::Timestamp;
use rusty_s3::Credentials;
use std::{fs, os::unix::fs::PermissionsExt as _};
use tempfile::TempDir;

const EXPIRY: &str = "2100-01-01T00:00:00Z";
const EXPIRY_S: i64 = 4_102_444_800;
/// Overrides the setting with which all other tests disable the metadata service.
const NOT_DISABLED: (&str, &str) = ("AWS_EC2_METADATA_DISABLED", "");
const OWN_KEYS: &str = "aws_access_key_id = OWN\naws_secret_access_key = s\n";

/// A home directory with AWS files. It is also the only directory with programs.
pub(super) struct Home(TempDir);

impl Home {
    pub(super) fn new(config: &str) -> Self {
        let home = Self(TempDir::new().unwrap());
        fs::create_dir(home.0.path().join(".aws")).unwrap();
        home.write(".aws/config", config);
        home
    }

    /// Writes a file, and returns its path.
    pub(super) fn write(&self, name: &str, text: &str) -> String {
        let path = self.0.path().join(name);
        fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    }

    /// Installs an `aws` whose key shows its arguments and whether the metadata service is disabled.
    fn with_aws(self) -> Self {
        let script = "#!/bin/sh\nprintf '{\"AccessKeyId\":\"%s\",\"SecretAccessKey\":\"s\"}' \
                      \"$* [$AWS_EC2_METADATA_DISABLED]\"\n";
        fs::set_permissions(self.write("aws", script), fs::Permissions::from_mode(0o755)).unwrap();
        self
    }

    pub(super) fn settings(&self, more: &[(&str, &str)]) -> Result<AwsSettings> {
        let home = self.0.path().to_str().unwrap();
        let path = format!("{home}:{NO_PROGRAMS}");
        let mut all = vec![("HOME", home), ("PATH", path.as_str())];
        all.extend_from_slice(more);
        settings(&all)
    }

    /// Returns the key of the credentials that are found, `anonymous`, or the error.
    fn key(&self, more: &[(&str, &str)]) -> String {
        self.settings(more).map_or_else(|error| error.to_string(), |found| key_at(&found, 0))
    }
}

fn key_at(settings: &AwsSettings, now_s: i64) -> String {
    match settings.credentials.valid_at(now_s) {
        Ok(Some(session)) => session.credentials.key().to_owned(),
        Ok(None) => "anonymous".to_owned(),
        Err(error) => error.to_string(),
    }
}

fn expiry_of(settings: &AwsSettings) -> Option<i64> {
    settings.credentials.valid_at(0).unwrap().unwrap().expires_s
}

fn sts_answer(key: &str) -> String {
    let body = format!(
        "<Response><Credentials><AccessKeyId>{key}</AccessKeyId><SecretAccessKey>s</SecretAccessKey>\
         <SessionToken>token-of-{key}</SessionToken><Expiration>{EXPIRY}</Expiration></Credentials>\
         </Response>"
    );
    answer(200, &body)
}

fn metadata_answer(key: &str, expiry: &str) -> String {
    let fields = serde_json::json!({
        "AccessKeyId": key, "SecretAccessKey": "s", "Token": "t", "Expiration": expiry,
    });
    answer(200, &fields.to_string())
}

fn instance_answers() -> Vec<String> {
    vec![answer(200, "permit"), answer(200, "lab-role\n"), metadata_answer("INSTANCE", EXPIRY)]
}

fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is missing in {text}");
    }
}

#[test]
fn variables_override_the_profile_which_may_run_a_program() {
    let home = Home::new(
        "[default]\nregion = eu-west-1\ncredential_process = exit 1\n\
         [profile  r2]\nservices = mine\n# a comment\n\
         aws_access_key_id = C\naws_secret_access_key = s\n\
         credential_process = echo '{\"AccessKeyId\":\"P\",\"SecretAccessKey\":\"s\"}'\n\
         [services mine]\ns3 =\n  endpoint_url = https://r2.test\n",
    );
    home.write(
        ".aws/credentials",
        "[default]\r\naws_access_key_id=D\r\naws_secret_access_key=s=\r\n",
    );
    let read = |more: &[(&str, &str)]| {
        let found = home.settings(more).unwrap();
        format!("{} {} {:?}", key_at(&found, 0), found.region, found.endpoint)
    };
    assert_eq!(read(&[]), "D eu-west-1 None");
    assert_eq!(read(&[("AWS_PROFILE", "r2")]), r#"P us-east-1 Some("https://r2.test")"#);
    assert_eq!(
        read(&[("AWS_ACCESS_KEY_ID", "V"), ("AWS_SECRET_ACCESS_KEY", "s"), ("AWS_REGION", "x")]),
        "V x None"
    );
    assert_contains(&home.key(&[("AWS_PROFILE", "none")]), &["does not exist"]);
    assert_contains(&home.key(&[("AWS_ACCESS_KEY_ID", "V")]), &["must be given together"]);
}

#[test]
fn a_role_is_assumed_with_the_keys_of_its_source() {
    for source in ["", "source_profile = default\n"] {
        let (address, requests) = mock(vec![sts_answer("ROLE")]);
        let home = Home::new(&format!(
            "[default]\nrole_arn = arn:aws:iam::1:role/a\nexternal_id = x y\n{OWN_KEYS}{source}"
        ));
        let found = home.settings(&[("AWS_ENDPOINT_URL_STS", &format!("http://{address}"))]);
        let found = found.unwrap();
        assert_eq!((key_at(&found, 0).as_str(), expiry_of(&found)), ("ROLE", Some(EXPIRY_S)));
        assert_contains(
            &requests.recv().unwrap(),
            &[
                "Credential=OWN/",
                "Action=AssumeRole&RoleArn=arn%3Aaws%3Aiam%3A%3A1%3Arole%2Fa&",
                "ExternalId=x%20y",
            ],
        );
    }
}

#[test]
fn roles_form_a_chain_but_no_loop() {
    let refusal = answer(403, "<Error><Code>AccessDenied</Code><Message>hidden</Message></Error>");
    let (address, requests) = mock(vec![sts_answer("FIRST"), sts_answer("SECOND"), refusal]);
    let home = Home::new(&format!(
        "[default]\n{OWN_KEYS}[profile first]\nrole_arn = a\nsource_profile = default\n\
         [profile second]\nrole_arn = b\nsource_profile = first\n\
         [profile circle]\nrole_arn = c\nsource_profile = circle\n[profile bare]\nrole_arn = d\n"
    ));
    let url = format!("http://{address}");
    let key = |profile: &str| home.key(&[("AWS_PROFILE", profile), ("AWS_ENDPOINT_URL", &url)]);
    assert_eq!(key("second"), "SECOND");
    assert_contains(
        &requests.iter().nth(1).unwrap(),
        &["Credential=FIRST/", "x-amz-security-token: token-of-FIRST", "RoleArn=b"],
    );
    assert_contains(&key("circle"), &["loop"]);
    assert_contains(&key("bare"), &["source_profile"]);
    let refused = key("first");
    assert!(refused.contains("403 AccessDenied") && !refused.contains("hidden"), "{refused}");
}

/// botocore 1.43 computes this signature for the same request.
#[test]
fn a_request_to_sts_has_the_signature_that_botocore_computes() {
    let headers = sigv4::sts_headers(
        &Credentials::new_with_token("KEY", "secret", "token"),
        (&"https://sts.test:8443".parse().unwrap(), "eu-west-1"),
        "Action=AssumeRole",
        "2027-01-04T12:00:00Z".parse::<Timestamp>().unwrap(),
    );
    assert_eq!(
        headers.last().unwrap().1,
        "AWS4-HMAC-SHA256 Credential=KEY/20270104/eu-west-1/sts/aws4_request, \
         SignedHeaders=content-type;host;x-amz-date;x-amz-security-token, \
         Signature=e44abb37e0d7a98e0847216021d7d6790ad07a06a4c1474d83f521e730df3b04"
    );
}

#[test]
fn a_web_identity_outranks_the_keys_of_a_profile() {
    let (address, requests) = mock(vec![answer(503, ""), sts_answer("WEB")]);
    let home = Home::new(&format!("[default]\n{OWN_KEYS}"));
    let (url, token) = (format!("http://{address}"), home.write("token", "a.b.c\n"));
    let named = [
        ("AWS_ENDPOINT_URL_STS", url.as_str()),
        ("AWS_WEB_IDENTITY_TOKEN_FILE", token.as_str()),
        ("AWS_ROLE_ARN", "pod"),
    ];
    assert_contains(&home.key(&named[..2]), &["AWS_ROLE_ARN"]);
    assert_eq!(home.key(&named), "WEB");
    let request = requests.recv().unwrap();
    assert_contains(&request, &["Action=AssumeRoleWithWebIdentity&RoleArn=pod&"]);
    assert!(request.ends_with("WebIdentityToken=a.b.c") && !request.contains("authorization"));
}

#[test]
fn a_sign_in_is_exported_by_the_command_line_without_the_metadata_service() {
    let exported = "configure export-credentials --profile default [true]";
    for profile in ["login_session = me", "sso_session = lab", "role_arn = a\nmfa_serial = m"] {
        let home = Home::new(&format!("[default]\n{profile}\n"));
        assert_contains(&home.key(&[]), &["Install version 2"]);
        assert_eq!(home.with_aws().key(&[NOT_DISABLED]), exported);
    }
    let named = Home::new(
        "[default]\nrole_arn = a\nmfa_serial = m\nsource_profile = host\n\
         [profile host]\nrole_arn = b\ncredential_source = Ec2InstanceMetadata\n",
    );
    assert_eq!(named.with_aws().key(&[NOT_DISABLED]), exported.replace("true", ""));
}

#[test]
fn without_a_source_only_the_command_line_is_asked_and_never_the_metadata_service() {
    assert_eq!(Home::new("").key(&[NOT_DISABLED]), "anonymous");
    let home = Home::new("[profile p]\ncredential_process = aws own\n").with_aws();
    assert_eq!(home.key(&[NOT_DISABLED]), "configure export-credentials [true]");
    assert_eq!(home.key(&[NOT_DISABLED, ("AWS_PROFILE", "p")]), "own [true]");
}

#[test]
fn a_container_presents_its_token_to_the_endpoint_that_a_variable_names() {
    let (address, requests) = mock(vec![metadata_answer("TASK", EXPIRY)]);
    let home = Home::new("");
    let (url, token) = (format!("http://{address}/v1"), home.write("token", "permit\n"));
    let key = home.key(&[
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &url),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", &token),
    ]);
    assert_eq!(key, "TASK");
    assert_contains(&requests.recv().unwrap(), &["GET /v1 ", "authorization: permit\n"]);
}

#[test]
fn the_metadata_service_is_asked_if_a_variable_or_a_profile_names_it() {
    let (address, requests) = mock(instance_answers());
    let url = format!("http://{address}");
    let (home, named) = (Home::new(""), ("AWS_EC2_METADATA_SERVICE_ENDPOINT", url.as_str()));
    assert_eq!(home.key(&[named]), "anonymous");
    assert!(requests.try_recv().is_err());
    assert_eq!(home.key(&[named, NOT_DISABLED]), "INSTANCE");
    let requests: Vec<String> = requests.iter().collect();
    assert_contains(&requests[0], &["PUT /latest/api/token ", "token-ttl-seconds: "]);
    assert_contains(&requests[2], &["/security-credentials/lab-role ", "metadata-token: permit"]);

    let (instance, (sts, requests)) = (mock(instance_answers()).0, mock(vec![sts_answer("ROLE")]));
    let home = Home::new(&format!(
        "[default]\nrole_arn = a\ncredential_source = Ec2InstanceMetadata\n\
         ec2_metadata_service_endpoint = http://{instance}\nendpoint_url = http://{sts}\n"
    ));
    assert_eq!(home.key(&[NOT_DISABLED]), "ROLE");
    assert_contains(&requests.recv().unwrap(), &["Credential=INSTANCE/"]);
}

/// This test only computes addresses, and sends nothing.
#[test]
fn the_usual_addresses_of_the_services_apply_only_when_they_are_named() {
    let home = Home::new("");
    let config = home.write("config", "[profile host]\ncredential_source = Ec2InstanceMetadata\n");
    let addresses = |name: &str, value: &str| {
        let variables = variables(&[NOT_DISABLED, ("AWS_CONFIG_FILE", &config), (name, value)]);
        let configuration = Configuration::read(&variables).unwrap();
        let instance = credentials::instance_endpoint(&configuration, &configuration.selected);
        let container = services::container_url(&configuration).ok();
        (instance.map(str::to_owned), container.map(|url| url.map(|url| url.to_string())))
    };
    assert_eq!(addresses("AWS_EC2_METADATA_DISABLED", "false"), (None, Some(None)));
    assert_eq!(addresses("AWS_PROFILE", "host").0.unwrap(), "http://169.254.169.254");
    let relative = addresses("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "/v2/x").1;
    assert_eq!(relative.flatten().unwrap(), "http://169.254.170.2/v2/x");
    assert_eq!(addresses("AWS_CONTAINER_CREDENTIALS_FULL_URI", "http://other.test/").1, None);
}

#[test]
fn credentials_are_reloaded_before_they_expire_and_outlast_a_failed_reload() {
    let (address, _) = mock(vec![
        metadata_answer("OLD", EXPIRY),
        answer(404, ""),
        metadata_answer("NEW", "2100-01-01T01:00:00+00:00"),
        answer(404, ""),
    ]);
    let url = format!("http://{address}/");
    let found = settings(&[("AWS_CONTAINER_CREDENTIALS_FULL_URI", &url)]).unwrap();
    // The reload five minutes before the expiry fails, and is repeated after half of that time.
    let keys = [-301, -300, -151, -150, 0].map(|offset_s| key_at(&found, EXPIRY_S + offset_s));
    assert_eq!(keys, ["OLD", "OLD", "OLD", "NEW", "NEW"]);
    assert_contains(&key_at(&found, EXPIRY_S + 3_600), &["status 404"]);
}

#[test]
fn variables_and_programs_state_when_their_credentials_expire() {
    let exported = settings(&[
        ("AWS_ACCESS_KEY_ID", "V"),
        ("AWS_SECRET_ACCESS_KEY", "s"),
        ("AWS_CREDENTIAL_EXPIRATION", EXPIRY),
    ]);
    let printed = Home::new(&format!(
        "[default]\ncredential_process = echo \
         '{{\"AccessKeyId\":\"V\",\"SecretAccessKey\":\"s\",\"Expiration\":\"{EXPIRY}\"}}'\n"
    ));
    for found in [exported.unwrap(), printed.settings(&[]).unwrap()] {
        assert!(found.is_temporary());
        assert_eq!(key_at(&found, EXPIRY_S - 1), "V");
        assert_contains(&key_at(&found, EXPIRY_S), &["have expired"]);
    }
}
