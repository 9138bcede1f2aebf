//! Command lines as operators, kubeadm and test harnesses write them.

use super::*;

mod encrypted;
mod grown;
mod misplaced;
mod spellings;

fn args(line: &str) -> Vec<String> {
    line.split_whitespace().map(str::to_owned).collect()
}

pub(crate) fn parse_with(
    line: &str,
    environment: &[(&str, &str)],
) -> Result<Invocation, ConfigError> {
    let environment = environment.iter().map(|(name, value)| ((*name).into(), (*value).into()));
    parse("/usr/bin/kvd", &args(line), environment, read_file)
}

/// Knows a single file.
fn read_file(path: &Path) -> std::io::Result<Vec<u8>> {
    match path.to_str() {
        Some("/etc/kvd.yaml") => Ok(FILE.into()),
        _ => Err(std::io::ErrorKind::NotFound.into()),
    }
}

const FILE: &str = "
name: m1
data-dir: /data
listen-client-urls: http://127.0.0.1:1,http://127.0.0.1:2
advertise-client-urls: http://me:1
election-timeout: 2000
strict-reconfig-check: false
watch-progress-notify-interval: 5000000000
log-outputs: [stdout, stderr]
socket-options:
  reuse-port: true
unknown: [1, 2]
";

fn config(line: &str) -> Config {
    match parse_with(line, &[]) {
        Ok(Invocation::Serve(config)) => *config,
        other => panic!("{line}: {other:?}"),
    }
}

fn usage_error(line: &str) -> String {
    match parse_with(line, &[]) {
        Err(ConfigError::Usage(message)) => message,
        other => panic!("{line}: {other:?}"),
    }
}

fn invalid(line: &str) -> String {
    match parse_with(line, &[]) {
        Err(ConfigError::Invalid(message)) => message,
        other => panic!("{line}: {other:?}"),
    }
}

#[test]
fn alone_it_is_a_single_member() {
    let config = config("");
    assert_eq!(config.name, "default");
    assert_eq!(config.data_dir, PathBuf::from("default.kvd"));
    assert_eq!(config.listen_client_urls[0].to_string(), "http://localhost:2379");
    assert_eq!(config.listen_peer_urls[0].to_string(), "http://localhost:2380");
    let alone = BTreeMap::from([("default".into(), vec!["http://localhost:2380".into()])]);
    assert_eq!(config.initial_cluster, alone);
    assert_eq!((config.heartbeat_ms, config.election_ms), (100, 1000));
    assert_eq!((config.request_bytes_max, config.txn_ops_max), (1_572_864, 128));
    assert_eq!(config.quota_bytes, 0);
    assert_eq!(config.connections.concurrent_streams_max, u32::MAX);
    config.verify_bootstrap(str::to_owned).unwrap();
}

/// The subject of the only warning; empty without a warning.
fn without_effect(line: &str) -> String {
    match config(line).warnings.as_slice() {
        [] => String::new(),
        [one] => one.subject.clone(),
        more => panic!("{line}: {more:?}"),
    }
}

/// One dash or two, both forms of a value, and booleans without a value.
#[test]
fn flags_are_written_as_in_go() {
    let written = config(
        "-name a --snapshot-count=7 --data-dir /x --clear-space-alarm=f -strict-reconfig-check",
    );
    assert_eq!((written.name.as_str(), written.snapshot_count), ("a", 7));
    assert_eq!(written.data_dir, PathBuf::from("/x"));
    assert!(!written.clears_alarm && written.strict_reconfig_check);
    assert_eq!(config("--name=a --name=b").name, "b", "the last one counts");
}

/// As in etcd, a line that cannot be parsed exits with code 2, a stray argument with code 1.
#[test]
fn unreadable_lines_are_refused() {
    assert_eq!(usage_error("--nonsense"), "flag provided but not defined: -nonsense");
    let meant = "flag provided but not defined: -data-dri; did you mean --data-dir?";
    assert_eq!(usage_error("--data-dri=x"), meant);
    assert_eq!(usage_error("--name"), "flag needs an argument: -name");
    assert_eq!(
        usage_error("--snapshot-count=x"),
        "invalid value \"x\" for flag -snapshot-count: parse error"
    );
    assert_eq!(
        usage_error("--pre-vote=maybe"),
        "invalid boolean value \"maybe\" for flag -pre-vote: parse error"
    );
    assert!(usage_error("--listen-peer-urls=ftp://a:1").contains("URL scheme must be http"));
    assert_eq!(invalid("--pre-vote true"), "\"true\" is not a valid flag");
    assert!(invalid("serve").starts_with("\"serve\" is not a valid flag; `kvd` alone starts"));
    let error = ConfigError::Usage("x".into());
    assert_eq!(error.exit_code(), 2);
    assert_eq!(error.report().lines().count(), 1, "{}", error.report());
}

#[test]
fn help_and_version_are_printed() {
    for line in ["-h", "--help", "help", "--name x --help"] {
        assert!(matches!(parse_with(line, &[]), Ok(Invocation::Print(_))), "{line}");
    }
    let Ok(Invocation::Print(own)) = parse_with("version", &[]) else { panic!() };
    assert!(own.starts_with("kvd 0."), "{own}");
    for line in ["--version", "-V"] {
        let Ok(Invocation::Print(version)) = parse_with(line, &[]) else { panic!("{line}") };
        assert_eq!(version.lines().next(), Some("etcd Version: 3.6.14"));
        assert_eq!(version.lines().count(), 4);
    }
}

#[test]
fn the_environment_gives_flags_too() {
    let environment = [
        ("ETCD_NAME", "a"),
        ("ETCD_ROOT_PASSWORD", "secret"),
        ("KVD_DATADIR", "/x"),
        ("ETCD_CORS", ""),
        ("OTHER_NAME", "b"),
    ];
    let Ok(Invocation::Serve(config)) = parse_with("", &environment) else { panic!() };
    assert_eq!(config.name, "a");
    let subjects: Vec<_> = config.warnings.iter().map(|warning| &warning.subject).collect();
    assert_eq!(subjects, ["ETCD_ROOT_PASSWORD; KVD_DATADIR (did you mean KVD_DATA_DIR?)"]);

    assert!(parse_with("", &[("KVD_NAME", "a"), ("ETCD_NAME", "b")]).is_err(), "both");
    let error = parse_with("--name b", &environment).unwrap_err();
    assert!(error.to_string().starts_with("conflicting environment variable \"ETCD_NAME\""));
    let error = parse_with("", &[("ETCD_MAX_WALS", "x")]).unwrap_err();
    assert_eq!(error.to_string(), "invalid value \"x\" for ETCD_MAX_WALS: parse error");
}

#[test]
fn chosen_client_urls_must_be_advertised() {
    assert_eq!(
        invalid("--listen-client-urls http://127.0.0.1:1"),
        "--advertise-client-urls is required when --listen-client-urls is set explicitly"
    );
    let config = config(
        "--listen-client-urls http://127.0.0.1:1,http://[::1]:1 --advertise-client-urls http://me:1",
    );
    assert_eq!(config.listen_client_urls.len(), 2);
    assert_eq!(config.advertise_client_urls, ["http://me:1"]);
}

#[test]
fn a_file_may_give_everything() {
    let Ok(Invocation::Serve(config)) =
        parse_with("--config-file=/etc/kvd.yaml --snapshot-count 9", &[("ETCD_NAME", "other")])
    else {
        panic!()
    };
    assert_eq!((config.name.as_str(), config.election_ms), ("m1", 2000));
    assert_eq!(config.listen_client_urls.len(), 2);
    assert!(!config.strict_reconfig_check && config.reuse_port);
    assert_eq!(config.watch_progress_interval, Duration::from_secs(5));
    assert_eq!(config.log.outputs, [LogOutput::Stdout, LogOutput::Stderr]);
    assert_eq!(config.snapshot_count, 10_000, "what is given elsewhere has no effect");
    let subjects: Vec<_> = config.warnings.iter().map(|warning| &warning.subject).collect();
    assert_eq!(subjects, ["/etc/kvd.yaml", "unknown"]);
    assert!(invalid("--config-file /nowhere").starts_with("open /nowhere: "));
}

/// As in etcd 3.5.16, invalid variables in an image's environment do not prevent a start from a file.
#[test]
fn beside_a_file_nothing_else_is_checked() {
    let image = [("ETCD_VERSION", "3.5"), ("ETCD_MAX_WALS", "x"), ("ETCD_NAME", "x")];
    let by_variable = [&image[..], &[("ETCD_CONFIG_FILE", "/etc/kvd.yaml")]].concat();
    let by_both = [&image[..], &[("KVD_CONFIG_FILE", "/nowhere")]].concat();
    for (line, environment) in
        [("--name y", &by_variable), ("--name y --config-file /etc/kvd.yaml", &by_both)]
    {
        match parse_with(line, environment) {
            Ok(Invocation::Serve(config)) => assert_eq!(config.name, "m1", "{line}"),
            other => panic!("{line}: {other:?}"),
        }
    }
    let Ok(Invocation::Serve(config)) = parse_with("", &image[..1]) else { panic!() };
    assert_eq!(config.warnings[0].subject, "ETCD_VERSION");
}

#[test]
fn only_plain_addresses_are_listened_on() {
    let both = "--listen-peer-urls https://127.0.0.1:1,http://127.0.0.1:1,http://localhost:1 --peer-auto-tls";
    assert_eq!(config(both).listen_peer_urls.len(), 2);
    assert_eq!(config("--listen-peer-urls unix://a:1").listen_peer_urls[0].host, "a:1");
    assert_eq!(
        invalid("--listen-peer-urls http://example.org:1"),
        "--listen-peer-urls: expected IP in URL for binding (http://example.org:1)"
    );
}

#[test]
fn where_a_member_runs_decides_who_reaches_it() {
    let urls = "--advertise-client-urls http://10.0.0.1:1 --listen-client-urls http://10.0.0.1:1";
    let hosts = |line: &str| -> Vec<String> {
        config(line).listen_client_urls.iter().map(ToString::to_string).collect()
    };
    assert_eq!(hosts(urls), ["http://10.0.0.1:1"]);
    let stacked = format!("{urls} --topology stacked");
    assert_eq!(hosts(&stacked), ["http://10.0.0.1:1", "http://127.0.0.1:1"]);
    assert_eq!(hosts("--topology stacked").len(), 1, "it listens there already");
    assert!(invalid("--topology external").contains("needs --client-networks"));
    let external = config("--topology external --client-networks 10.0.0.0/8,fd00::/8");
    assert_eq!((external.topology, external.client_networks.len()), (Some(Topology::External), 2));
    assert!(invalid("--client-networks 10/8").contains("is not a network"));
    assert!(invalid("--topology ring").contains("neither"));
}

#[test]
fn a_member_stands_in_its_initial_cluster() {
    let three = "--initial-cluster a=http://h:1,b=http://h:2,a=http://h:3";
    let member =
        config(&format!("--name a --initial-advertise-peer-urls http://h:3,http://h:1 {three}"));
    assert_eq!(member.initial_cluster["a"], ["http://h:1", "http://h:3"]);
    member.verify_bootstrap(str::to_owned).unwrap();

    let refusal =
        |line: &str| config(line).verify_bootstrap(str::to_owned).unwrap_err().to_string();
    assert_eq!(
        refusal(&format!("--name c {three}")),
        "couldn't find local name \"c\" in the initial cluster configuration"
    );
    assert!(
        refusal(&format!("--name b {three}")).starts_with("--initial-cluster has http://h:2 but")
    );
    let more = "--name a --initial-advertise-peer-urls http://h:1,http://h:2 --initial-cluster a=http://h:1";
    assert!(refusal(more).starts_with("--initial-advertise-peer-urls has http://h:2 but"));
    let twice = "--name a --initial-cluster a=http://localhost:2380,b=http://localhost:2380";
    assert!(refusal(twice).ends_with("has duplicate url"));
    assert!(refusal("--initial-cluster nonsense").contains("is not name=url"));
    assert!(refusal("--discovery-srv example.org").contains("--initial-cluster"));
    config("--initial-cluster=default=http://localhost:2380,")
        .verify_bootstrap(str::to_owned)
        .unwrap();
}

#[test]
fn elections_take_five_heartbeats() {
    assert_eq!(config("--heartbeat-interval 200").heartbeat_ms, 200);
    assert_eq!(
        invalid("--heartbeat-interval 201"),
        "--election-timeout[1000ms] should be at least as 5 times as --heartbeat-interval[201ms]"
    );
    assert_eq!(config("--election-timeout 50000").election_ms, 50_000);
    assert!(invalid("--election-timeout 50001").contains("is too long"));
    assert!(invalid("--heartbeat-interval 0").contains("must be >0"));
    assert!(invalid(&format!("--heartbeat-interval {}", u64::MAX)).contains("at least as 5 times"));
}

#[test]
fn traces_are_told_where_they_are_wanted() {
    assert_eq!(config("--distributed-tracing-sampling-rate=5").traces, None);
    let on = "--enable-distributed-tracing --name=a --distributed-tracing-sampling-rate";
    let traces = config(&format!("{on}=1000000")).traces.unwrap();
    assert_eq!((&*traces.instance_id, traces.per_million), ("a", 1_000_000));
    assert_eq!((&*traces.address, &*traces.service_name), ("localhost:4317", "etcd"));
    for (rate, bound) in [("-1", "positive"), ("1000001", "less than 1000000")] {
        let complaint = invalid(&format!("{on}={rate}"));
        assert!(complaint.ends_with(&format!("(tracing sampling rate must be {bound})")));
    }
}

#[test]
fn logs_go_where_they_are_sent() {
    let outputs = |line: &str| config(line).log.outputs;
    assert_eq!(
        outputs("--log-outputs default,stdout,stderr"),
        [LogOutput::Stderr, LogOutput::Stdout]
    );
    let file = |rotation| LogOutput::File(PathBuf::from("/tmp/x"), rotation);
    assert_eq!(outputs("--log-outputs /tmp/x"), [file(None)]);
    let rotating = "--log-outputs /tmp/x --enable-log-rotation --log-rotation-config-json";
    let kept = Rotation { bytes_max: 2 << 20, days_max: 0, files_max: 3, compress: true };
    let given = format!(
        "{rotating} {{\"MaxSize\":2,\"maxbackups\":3,\"localtime\":true,\"compress\":true}}"
    );
    assert_eq!(outputs(&given), [file(Some(kept))]);
    assert!(invalid("--enable-log-rotation").contains("single file path"));
    assert!(without_effect(&given).contains("UTC"));
    for bad in ["{x", "[]", "{\"maxsize\":\"2\"}", "{\"compress\":1}"] {
        assert!(invalid(&format!("{rotating} {bad}")).contains("improper log rotation"), "{bad}");
    }
}

#[test]
fn history_is_kept_for_a_time_or_a_number_of_revisions() {
    let kept = |flags: &str| config(flags).auto_compaction;
    let periodic = |seconds| Some(AutoCompaction::Periodic(Duration::from_secs(seconds)));
    assert_eq!(kept(""), None);
    assert_eq!(kept("--auto-compaction-retention=2"), periodic(7200));
    assert_eq!(kept("--auto-compaction-retention=1h30m"), periodic(5400));
    let revisions = "--auto-compaction-mode=revision --auto-compaction-retention";
    assert_eq!(kept(&format!("{revisions}=1000")), Some(AutoCompaction::Revisions(1000)));
    assert_eq!(kept(&format!("{revisions}=0")), None);
    assert_eq!(invalid("--auto-compaction-mode=period"), "unknown auto-compaction-mode \"period\"");
    assert_eq!(kept("--auto-compaction-mode= --auto-compaction-retention="), None);
    assert_eq!(
        invalid("--auto-compaction-retention=5x"),
        "error parsing CompactionRetention: time: unknown unit \"x\" in duration \"5x\""
    );
    assert!(invalid("--auto-compaction-retention=-1").ends_with("missing unit in duration \"-1\""));
    assert!(invalid("--auto-compaction-retention=h").ends_with("invalid duration \"h\""));
}

/// If the program is called `etcd`, the alarm stays until an operator disarms it, unless the flag says otherwise.
#[test]
fn what_the_program_is_called_counts() {
    let config = |program: &str, line: &str| match parse(program, &args(line), [], read_file) {
        Ok(Invocation::Serve(config)) => *config,
        other => panic!("{line}: {other:?}"),
    };
    let clears = |program: &str, line: &str| config(program, line).clears_alarm;
    assert_eq!(config("etcd", "--name a").data_dir, PathBuf::from("a.etcd"));
    assert!(clears("kvd", "") && clears("/opt/etcd/kvd", ""));
    assert!(!clears("etcd", "") && !clears("/usr/local/bin/etcd", ""));
    assert!(clears("etcd", "--clear-space-alarm") && !clears("kvd", "--clear-space-alarm=false"));
}

#[test]
fn comparisons_of_the_data_may_be_asked_for() {
    let flags = "--corrupt-check-time=10m --experimental-compact-hash-check-enabled \
                 --compact-hash-check-time=1s";
    assert!(config(flags).warnings.is_empty());
    usage_error("--corrupt-check-time=often");
    config("--experimental-initial-corrupt-check");
    let gates =
        "InitialCorruptCheck=true,FastLeaseKeepAlive=false,PriorityRequest=true,AllBeta=true";
    assert_eq!(without_effect(&format!("--feature-gates={gates}")), "");
    let source = |gates: &str, urls: &str| {
        let config =
            config(&format!("--feature-gates={gates} --initial-advertise-peer-urls={urls}"));
        (config.peer_source.map(|it| it.to_string()).unwrap_or_default(), config.warnings.len())
    };
    let urls = "http://127.0.0.1:1,http://192.0.2.7:1,http://a.test:1";
    assert_eq!(source("SetMemberLocalAddr=true", urls), ("192.0.2.7".to_owned(), 0));
    assert_eq!(source("AllAlpha=true", urls).0, "192.0.2.7");
    assert_eq!(source("SetMemberLocalAddr=false,AllAlpha=true", urls).0, "");
    assert_eq!(source("SetMemberLocalAddr=true", "http://a.test:1"), (String::new(), 1));
    assert_eq!(invalid("--feature-gates=X=true"), "unrecognized feature gate: X");
    assert_eq!(invalid("--feature-gates=AllBeta"), "missing bool value for AllBeta");
}

#[test]
fn numbers_keep_to_their_range() {
    assert_eq!(config("--quota-backend-bytes -1").quota_bytes, -1);
    usage_error("--max-concurrent-streams 4294967296");
    usage_error("--client-threads 256");
    usage_error("--snapshot-count -1");
    assert!(invalid("--max-learners -1").contains("not be negative"));
    assert_eq!(config("--grpc-keepalive-interval 0s").connections.keepalive_interval, None);
    let interval = |flags: &str| config(flags).watch_progress_interval.as_millis();
    assert_eq!(interval(""), 600_000);
    assert_eq!(interval("--watch-progress-notify-interval=5s"), 5000);
    assert_eq!(interval("--experimental-watch-progress-notify-interval=7s"), 7000);
    assert_eq!(interval("--watch-progress-notify-interval=1ms"), 100, "the least");
}
