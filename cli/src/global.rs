//! The flags of every command. A flag overrides `KVCTL_<FLAG>`, which overrides `ETCDCTL_<FLAG>`, which overrides the
//! context.

use std::time::Duration;

use clap::{ArgAction, Args};
use kvd_client::{Client, Code, Credentials, Error, Options};
use kvd_config::{parse_bool, parse_duration};

use crate::compat::name::Name;
use crate::compat::values;
use crate::connect::context::{Context, Contexts, Store};
use crate::connect::encryption::{Encryption, EncryptionArgs};
use crate::connect::{address, debug, diagnosis, password};
use crate::failure::Failure;
use crate::output::{Format, Printer, terminal};

/// The longest timeout, so that adding it to a time cannot overflow.
const DURATION_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// Go's gRPC pings at most this often, whatever `--keepalive-time` says.
const GO_KEEPALIVE_TIME_MIN: Duration = Duration::from_secs(10);

/// Go's gRPC uses this if `--keepalive-timeout` is zero.
const GO_KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);

/// Command-line arguments.
#[derive(Args, Debug, Default)]
#[command(next_help_heading = "Global options")]
pub(crate) struct GlobalArgs {
    /// Addresses of the members, separated by commas [default: 127.0.0.1:2379] [env: KVCTL_ENDPOINTS]
    #[arg(long, global = true, value_name = "HOST:PORT", action = ArgAction::Append)]
    endpoints: Vec<String>,
    /// Use only the member with this name; its address is looked up through --endpoints
    #[arg(long = "member", global = true, value_name = "NAME")]
    only_member: Option<String>,
    /// Output format: simple, fields, json, protobuf or table [default: simple]
    #[arg(long, short = 'w', global = true, value_name = "FORMAT")]
    write_out: Option<String>,
    /// Output for programs, with keys and values as text: json
    // It has no long form, because `--output` names a directory in some commands.
    #[arg(short = 'o', global = true, value_name = "FORMAT", conflicts_with = "write_out")]
    own_format: Option<String>,
    /// Print keys and values as \xNN
    #[arg(
        long, global = true, value_name = "BOOL", num_args = 0..=1, require_equals = true,
        default_missing_value = "true", hide_possible_values = true
    )]
    hex: Option<bool>,
    /// Timeout for connecting; 0 means none [default: 2s]
    #[arg(long, global = true, value_name = "DURATION")]
    dial_timeout: Option<String>,
    /// Timeout for the command [default: 5s]
    #[arg(long, global = true, value_name = "DURATION")]
    command_timeout: Option<String>,
    /// Interval between keepalive pings; 0 means no pings [default: 6s]
    #[arg(long, global = true, value_name = "DURATION")]
    keepalive_time: Option<String>,
    /// Timeout for the response to a keepalive ping [default: 6s]
    #[arg(long, global = true, value_name = "DURATION")]
    keepalive_timeout: Option<String>,
    /// Size of the largest request to send; 0 leaves the limit to the member
    #[arg(long, global = true, value_name = "BYTES")]
    max_request_bytes: Option<i64>,
    /// Size of the largest response to accept; 0 means 2 GiB
    #[arg(long, global = true, value_name = "BYTES")]
    max_recv_bytes: Option<i64>,
    /// Print the settings for the connection and each attempt of a call on stderr, without passwords and tokens
    #[arg(
        long, global = true, value_name = "BOOL", num_args = 0..=1, require_equals = true,
        default_missing_value = "true", hide_possible_values = true
    )]
    debug: Option<bool>,
    /// User to log in as; the password is asked for if it is not given
    #[arg(long, global = true, value_name = "NAME[:PASSWORD]")]
    user: Option<String>,
    /// Password of the user; `--user` is then the name alone
    #[arg(long, global = true, value_name = "PASSWORD")]
    password: Option<String>,
    /// JSON Web Token to use instead of a password
    #[arg(long, global = true, value_name = "TOKEN")]
    auth_jwt_token: Option<String>,
    /// Say what the command would change in the cluster, and change nothing
    // Commands with a flag of this name keep their own, because it has the same id.
    #[arg(long, global = true)]
    pub(crate) dry_run: bool,
    /// Take settings that are not given from this context; an empty name means none [env: KVCTL_CONTEXT]
    #[arg(long, global = true, value_name = "NAME")]
    context: Option<String>,
    #[command(flatten)]
    encryption: EncryptionArgs,
}

/// The parsed values of the global flags.
#[derive(Debug)]
pub(crate) struct Global {
    pub(crate) options: Options,
    /// The settings for encryption, from which the client's options are made.
    pub(crate) encryption: Encryption,
    /// The name by which the program was called.
    pub(crate) called: Name,
    pub(crate) printer: Printer,
    /// Whether the command only says what it would change.
    pub(crate) dry_run: bool,
    /// The name of the only member to use.
    pub(crate) member: Option<String>,
}

impl GlobalArgs {
    /// The context that the command line or a variable names, or else the one in use. In place of etcdctl, the program
    /// uses only a context that is named.
    pub(crate) fn chosen_context(
        &self,
        called: Name,
        env: impl Fn(&str) -> Option<String>,
    ) -> Result<Context, Failure> {
        let name = self.context.clone().or_else(|| env("KVCTL_CONTEXT"));
        match Store::find(env) {
            Some(store) if name.is_some() || !called.is_etcds() => {
                store.load()?.find(name.as_deref())
            }
            _ => Contexts::default().find(name.as_deref()),
        }
    }

    /// The given flags for the connection, by name.
    pub(crate) fn settings(&self) -> impl Iterator<Item = (&'static str, Option<String>)> {
        let own = [
            ("endpoints", Some(self.endpoints.join(","))),
            ("dial-timeout", self.dial_timeout.clone()),
            ("command-timeout", self.command_timeout.clone()),
            ("keepalive-time", self.keepalive_time.clone()),
            ("keepalive-timeout", self.keepalive_timeout.clone()),
            ("max-request-bytes", self.max_request_bytes.map(|bytes| bytes.to_string())),
            ("max-recv-bytes", self.max_recv_bytes.map(|bytes| bytes.to_string())),
            ("user", self.user.clone()),
            ("password", self.password.clone()),
            ("auth-jwt-token", self.auth_jwt_token.clone()),
        ];
        own.into_iter().chain(self.encryption.settings())
    }

    /// The client's options with the timeouts and the limits on messages. `set` looks up variables and the context.
    fn limited(
        &self,
        mut options: Options,
        called: Name,
        set: impl Fn(&str) -> Option<String>,
    ) -> Result<Options, Failure> {
        let duration = |flag: &Option<String>, name| match flag {
            Some(text) => bounded(text).map(Some),
            None => parsed(set(name), called, bounded),
        };
        let or_never = |time: Duration| if time.is_zero() { DURATION_MAX } else { time };
        if let Some(timeout) = duration(&self.dial_timeout, "DIAL_TIMEOUT")? {
            options.connect_timeout = or_never(timeout);
        }
        // Many commands of etcdctl ignore this flag, so they work with a value that leaves no time.
        let timeout = duration(&self.command_timeout, "COMMAND_TIMEOUT")?;
        if let Some(timeout) = timeout.filter(|it| !(it.is_zero() && called.is_etcds())) {
            options.request_timeout = timeout;
        }
        if let Some(interval) = duration(&self.keepalive_time, "KEEPALIVE_TIME")? {
            // Scripts for etcdctl name intervals for which etcd would close the connection.
            let least = if called.is_etcds() { GO_KEEPALIVE_TIME_MIN } else { Duration::ZERO };
            options.keep_alive_interval = or_never(interval).max(least);
        }
        if let Some(timeout) = duration(&self.keepalive_timeout, "KEEPALIVE_TIMEOUT")? {
            options.keep_alive_timeout =
                if timeout.is_zero() { GO_KEEPALIVE_TIMEOUT } else { timeout };
        }
        let integer =
            |text: &str| values::integer(text).map_err(|it| Failure::error(it.to_string()));
        let bytes = |flag: Option<i64>, name| {
            let given = if flag.is_some() { flag } else { parsed(set(name), called, integer)? };
            Ok::<_, Failure>(given.and_then(|it| usize::try_from(it).ok()).filter(|it| *it > 0))
        };
        let sent = bytes(self.max_request_bytes, "MAX_REQUEST_BYTES")?;
        let received = bytes(self.max_recv_bytes, "MAX_RECV_BYTES")?;
        if let Some((sent, received)) =
            sent.zip(received).filter(|(sent, received)| sent > received)
        {
            return Err(Failure::bad_connection(format!(
                "gRPC message recv limit ({received} bytes) must be greater than send limit ({sent} bytes)"
            )));
        }
        options.request_bytes_max = sent.unwrap_or(options.request_bytes_max);
        options.response_bytes_max = received.unwrap_or(options.response_bytes_max);
        Ok(options)
    }
}

/// Parses the value of a variable. etcdctl ignores an invalid one.
fn parsed<T>(
    value: Option<String>,
    called: Name,
    parse: impl Fn(&str) -> Result<T, Failure>,
) -> Result<Option<T>, Failure> {
    match value.map(|text| parse(&text)).transpose() {
        Err(_) if called.is_etcds() => Ok(None),
        parsed => parsed,
    }
}

impl Global {
    pub(crate) fn resolve(
        args: GlobalArgs,
        called: Name,
        env: impl Fn(&str) -> Option<String>,
        context: &Context,
    ) -> Result<Self, Failure> {
        let variable = |flag: &str| {
            // etcdctl takes an empty variable for a missing one, and has no `-o`.
            let is_read = flag != "OUTPUT" || !called.is_etcds();
            let etcds = env(&format!("ETCDCTL_{flag}")).filter(|it| is_read && !it.is_empty());
            env(&format!("KVCTL_{flag}")).or(etcds)
        };
        let set = |flag: &str| variable(flag).or_else(|| context.variable(flag));
        let endpoints = match args.endpoints.is_empty() {
            true => set("ENDPOINTS").unwrap_or_else(|| "127.0.0.1:2379".to_owned()),
            false => args.endpoints.join(","),
        };
        let options = args.limited(Options::new(address::list(&endpoints)), called, set)?;
        let mut encryption = Encryption::resolve(args.encryption, set)?;
        // Since 3.6, etcdctl takes this flag as a request for TLS.
        encryption.is_default |= called.is_etcds() && encryption.settings.skips_verification;
        let mut options = encryption.apply(options);
        let given = |flag: Option<String>, name: &str| {
            flag.or_else(|| variable(name)).filter(|value| !value.is_empty())
        };
        let login = [
            given(args.user, "USER"),
            given(args.password, "PASSWORD"),
            given(args.auth_jwt_token, "AUTH_JWT_TOKEN"),
        ];
        // The context's password is only for the context's user.
        let [user, password, token] = match login {
            [None, None, None] => {
                ["USER", "PASSWORD", "AUTH_JWT_TOKEN"].map(|it| context.variable(it))
            }
            [None, password, None] => [context.variable("USER"), password, None],
            login => login,
        };
        options.credentials = credentials(user, password, token)?;
        let format = match (args.own_format, args.write_out) {
            (Some(name), _) => Format::own(&name)?,
            (None, Some(name)) => Format::parse(&name)?,
            (None, None) => match (set("OUTPUT"), set("WRITE_OUT")) {
                (Some(name), _) => Format::own(&name)?,
                (None, name) => name.map_or(Ok(Format::Simple), |name| Format::parse(&name))?,
            },
        };
        let is = |flag: Option<bool>, name| {
            flag.or_else(|| set(name).and_then(|value| parse_bool(&value))).unwrap_or(false)
        };
        let printer = Printer::new(called, format, is(args.hex, "HEX"));
        if is(args.debug, "DEBUG") {
            debug::start(&options, &encryption);
        }
        Ok(Self {
            options,
            encryption,
            called,
            printer,
            dry_run: args.dry_run,
            member: args.only_member,
        })
    }

    /// Resolves only the flags for the output. etcd's tools read no variable in their commands for files.
    pub(crate) fn for_files(
        args: GlobalArgs,
        called: Name,
        env: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, Failure> {
        let GlobalArgs { only_member, write_out, own_format, hex, dry_run, .. } = args;
        let args = GlobalArgs {
            only_member,
            write_out,
            own_format,
            hex,
            dry_run,
            ..GlobalArgs::default()
        };
        let of_output = |name: &str| match name.split_once('_')? {
            ("ETCDCTL", _) if called.is_etcds() => None,
            (_, "OUTPUT" | "WRITE_OUT" | "HEX") => env(name),
            _ => None,
        };
        Self::resolve(args, called, of_output, &Context::default())
    }

    /// Looks up the endpoints, if they are in DNS or if a member is named.
    pub(crate) async fn discovered(mut self) -> Result<Self, Failure> {
        self.options = self.options.discovered().await?;
        if let Some(name) = &self.member {
            let found = Box::pin(self.explained(self.endpoints_of(name)));
            self.options.endpoints = found.await?;
        }
        Ok(self)
    }

    /// Runs a part of a command, and ends it early if no endpoint will ever answer.
    pub(crate) async fn explained<T>(
        &self,
        part: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        tokio::select! {
            result = part => result,
            failure = diagnosis::hopeless(&self.options.endpoints, &self.encryption) => Err(failure),
        }
    }

    /// Runs a command that reports each endpoint by itself. Meanwhile, prints why endpoints do not answer.
    pub(crate) async fn annotated<T>(&self, command: impl Future<Output = T>) -> T {
        tokio::select! {
            result = command => result,
            never = diagnosis::annotate(&self.options.endpoints, &self.encryption) => never,
        }
    }

    async fn endpoints_of(&self, name: &str) -> Result<Vec<String>, Failure> {
        let client = self.client()?;
        let mut members = client.member_list_serializable().await?.members;
        members.retain(|member| !member.client_ur_ls.is_empty());
        if let Some(member) = members.iter().find(|member| member.name == name) {
            // It may advertise `localhost`, or a balancer that leads to any member.
            let client = client.at(&member.client_ur_ls[0])?;
            let status = client.status(&member.client_ur_ls[0]).await;
            if status.is_ok_and(|it| it.header.unwrap_or_default().member_id != member.id) {
                return Err(Failure::error(format!(
                    "--member: another member answers at the address of {name}"
                )));
            }
            return Ok(client.endpoints().collect());
        }
        let names: Vec<_> = members.iter().map(|it| terminal::key(it.name.as_bytes())).collect();
        Err(Failure::bad_args(format!("--member: {name:?} is not one of {}", names.join(", "))))
    }

    /// The given endpoints, or with `cluster` those of all members.
    pub(crate) async fn endpoints(
        &self,
        client: &Client,
        cluster: bool,
    ) -> Result<Vec<String>, Failure> {
        if !cluster {
            return Ok(self.options.endpoints.clone());
        }
        if self.member.is_some() {
            return Err(Failure::bad_args("--member and --cluster exclude each other"));
        }
        let members = client.member_list().await.map_err(|error| {
            let mut failure = Failure::from(error);
            if self.called.is_etcds() {
                let context = "failed to fetch endpoints from etcd cluster member list";
                failure.text = format!("{context}: {}", failure.text);
            }
            failure
        });
        let members = members?.members;
        Ok(members.into_iter().flat_map(|member| member.client_ur_ls).collect())
    }

    pub(crate) fn client(&self) -> Result<Client, Failure> {
        let mut options = self.options.clone();
        let is_valid = |endpoint: &String| self.encryption.url(endpoint).is_some();
        // etcdctl takes a malformed endpoint for one that does not answer, and uses the others.
        if self.called.is_etcds() && options.endpoints.iter().any(is_valid) {
            options.endpoints.retain(is_valid);
        }
        Ok(Client::lazy(options)?)
    }

    /// A client whose writes are executed once, however often they must be sent. Only kvd's servers support this.
    pub(crate) async fn writer(&self) -> Result<Client, Failure> {
        let client = self.client()?;
        match client.exactly_once().await {
            Err(Error::Refused { code: Code::Unimplemented, .. }) => Ok(client),
            writer => Ok(writer?),
        }
    }
}

/// How the client proves who it is, if it is told to.
pub(crate) fn credentials(
    user: Option<String>,
    password: Option<String>,
    token: Option<String>,
) -> Result<Option<Credentials>, Failure> {
    if let Some(token) = token {
        return Ok(Some(Credentials::Token(token)));
    }
    let Some(user) = user else { return Ok(None) };
    let (user, password) = match (password, user.split_once(':')) {
        (Some(password), _) => (user, password),
        (None, Some((user, password))) => (user.to_owned(), password.to_owned()),
        (None, None) => (user, password::existing()?),
    };
    Ok(Some(Credentials::Password { user, password }))
}

/// Parses a duration, and limits it to [`DURATION_MAX`].
pub(crate) fn bounded(text: &str) -> Result<Duration, Failure> {
    let invalid = || Failure::error(format!("time: invalid duration {text:?}"));
    let parsed = parse_duration(text).ok_or_else(invalid)?;
    Ok(parsed.min(DURATION_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::program::syntax;

    #[test]
    fn a_flag_wins_over_our_variable_that_over_etcdctls_and_that_over_the_context() {
        let context = [("endpoints", "c:1"), ("command-timeout", "8s"), ("dial-timeout", "9s")];
        let context = context.map(|(name, value)| (name, Some(value.to_owned())));
        let context = Context::new(context);
        let both = |name: &str| match name {
            "KVCTL_ENDPOINTS" => Some("k:1,l:1".to_owned()),
            "ETCDCTL_ENDPOINTS" => Some("e:1".to_owned()),
            "ETCDCTL_COMMAND_TIMEOUT" => Some("7s".to_owned()),
            _ => None,
        };
        let global = Global::resolve(GlobalArgs::default(), Name::Kvctl, both, &context).unwrap();
        assert_eq!(global.options.endpoints, ["k:1", "l:1"]);
        assert_eq!(global.options.request_timeout, Duration::from_secs(7));
        assert_eq!(global.options.connect_timeout, Duration::from_secs(9));
        let typed = GlobalArgs { endpoints: vec!["f:1".to_owned()], ..GlobalArgs::default() };
        let global = Global::resolve(typed, Name::Kvctl, both, &context).unwrap();
        assert_eq!(global.options.endpoints, ["f:1"]);
    }

    #[test]
    fn a_contexts_password_is_only_for_its_user() {
        let context = [("user", "root"), ("password", "secret")];
        let context = context.map(|(name, value)| (name, Some(value.to_owned())));
        let context = Context::new(context);
        let login = |set: &'static [(&str, &str)]| {
            let find = |name: &str| set.iter().find(|(known, _)| *known == name);
            let env = |name: &str| find(name).map(|(_, value)| (*value).to_owned());
            Global::resolve(GlobalArgs::default(), Name::Kvctl, env, &context)
                .unwrap()
                .options
                .credentials
        };
        let password = |user: &str, password: &str| {
            Some(Credentials::Password { user: user.to_owned(), password: password.to_owned() })
        };
        assert_eq!(login(&[]), password("root", "secret"));
        assert_eq!(login(&[("KVCTL_PASSWORD", "other")]), password("root", "other"));
        assert_eq!(login(&[("ETCDCTL_USER", "bob:own")]), password("bob", "own"));
        let token = login(&[("KVCTL_AUTH_JWT_TOKEN", "t")]);
        assert_eq!(token, Some(Credentials::Token("t".to_owned())));
    }

    #[test]
    fn a_time_is_written_as_in_go() {
        assert_eq!(bounded("1m30s"), Ok(Duration::from_secs(90)));
        assert_eq!(bounded("5x"), Err(Failure::error("time: invalid duration \"5x\"")));
    }

    /// clap notices two flags with one name only when their values are read.
    #[test]
    fn global_flags_leave_room_for_those_of_commands() {
        for words in [
            "generate --topology=stacked --output=x y.yaml",
            "tls init --output=x y.yaml",
            "get -o json k",
        ] {
            let words = ["kvctl"].into_iter().chain(words.split(' '));
            let refused = syntax(Name::Kvctl)
                .try_get_matches_from(words)
                .err()
                .map(|error| error.to_string());
            assert_eq!(refused, None);
        }
    }

    #[test]
    fn a_format_flag_wins_over_both_variables() {
        let both = |name: &str| match name {
            "KVCTL_OUTPUT" => Some("json".to_owned()),
            "ETCDCTL_WRITE_OUT" => Some("fields".to_owned()),
            _ => None,
        };
        let global =
            Global::resolve(GlobalArgs::default(), Name::Kvctl, both, &Context::default()).unwrap();
        assert_eq!(global.printer.format, Format::Own);
        let typed = GlobalArgs { write_out: Some("json".to_owned()), ..GlobalArgs::default() };
        assert_eq!(
            Global::resolve(typed, Name::Kvctl, both, &Context::default()).unwrap().printer.format,
            Format::Json
        );
    }

    #[test]
    fn unknown_formats_are_refused() {
        let args = GlobalArgs { write_out: Some("yaml".to_owned()), ..GlobalArgs::default() };
        let failure =
            Global::resolve(args, Name::Kvctl, |_| None, &Context::default()).unwrap_err();
        assert_eq!(failure, Failure::bad_feature("unsupported output format"));
    }
}
