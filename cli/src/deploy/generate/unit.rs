//! A unit for systemd.

use kvd_config::Topology;

pub(super) fn unit(program: &str, topology: Topology, data_dir: &str, flags: &[String]) -> String {
    // On a control plane's host, other services take precedence when CPU time is short; 100 is systemd's default
    // weight.
    let weight = match topology {
        Topology::Stacked => "CPUWeight=80\nIOWeight=80\n",
        Topology::External => "",
    };
    let (program, data_dir, flags) = (quoted(program), quoted(data_dir), arguments(flags));
    format!(
        "[Unit]\n\
         Description=kvd, a replicated key-value store\n\
         After=network-online.target\n\
         Wants=network-online.target\n\
         # However often it ends, it is started again.\n\
         StartLimitIntervalSec=0\n\
         \n\
         [Service]\n\
         Type=notify\n\
         ExecStartPre=/bin/mkdir -p -m 0700 {data_dir}\n\
         ExecStart={program} {flags}\n\
         Restart=always\n\
         RestartSec=1\n\
         # Starting may mean to read a large state, or to fetch it from another member.\n\
         TimeoutStartSec=infinity\n\
         TimeoutStopSec=45\n\
         WatchdogSec=30\n\
         LimitNOFILE=65536\n\
         {weight}\
         NoNewPrivileges=yes\n\
         PrivateTmp=yes\n\
         ProtectHome=yes\n\
         ProtectKernelModules=yes\n\
         ProtectKernelTunables=yes\n\
         RestrictAddressFamilies=AF_INET AF_INET6 AF_UNIX AF_NETLINK\n\
         \n\
         [Install]\n\
         WantedBy=multi-user.target\n",
    )
}

/// The arguments of a command, a line each.
pub(super) fn arguments(words: &[String]) -> String {
    words.iter().map(|word| quoted(word)).collect::<Vec<_>>().join(" \\\n  ")
}

/// Quotes a word for systemd, where `%` begins a specifier, `$` a variable, and `#` or `;` a comment. The description
/// has no control characters.
pub(super) fn quoted(word: &str) -> String {
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "/._-:=@+,*[]".contains(it);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word.to_owned();
    }
    let escaped = word.replace('\\', "\\\\").replace('"', "\\\"");
    format!("\"{}\"", escaped.replace('%', "%%").replace('$', "$$"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_stay_whole() {
        assert_eq!(quoted("--name=a"), "--name=a");
        assert_eq!(quoted("--cors=http://a b"), "\"--cors=http://a b\"");
        assert_eq!(quoted("100%"), "\"100%%\"");
        assert_eq!(["", "#a", "$A"].map(quoted), [r#""""#, r##""#a""##, r#""$$A""#]);
    }
}
