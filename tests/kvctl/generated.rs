//! Text in a description stays text in the files of `kvctl generate`, or is refused.

use std::fs;

use anyhow::{Result, ensure};
use kvd_kit::running;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::kvctl::support::{KVCTL, bare};

/// The folder with the files of a description that has these fields. The error has kvctl's message.
fn generate(mut fields: Value) -> Result<TempDir> {
    let folder = tempfile::tempdir()?;
    fields["members"] = json!([{"name": "a", "address": "10.0.0.1"}]);
    fs::write(folder.path().join("cluster.yaml"), fields.to_string())?;
    let mut kvctl = bare(*KVCTL);
    kvctl.args(["generate", "--topology=stacked", "cluster.yaml"]).current_dir(&folder);
    let output = running::output(&mut kvctl, b"")?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(folder)
}

#[test]
fn text_that_a_file_cannot_hold_is_refused() {
    for (field, value) in [
        ("data-dir", json!("/d\nExecStartPost=/bin/true")),
        ("data-dir", json!("--mode=777")),
        ("data-dir", json!("/d/$(HOME)")),
        ("certificates", json!("/pki\r--etcd-prefix=/")),
        ("name", json!("a\u{2028}b")),
        ("image", json!("kvd\n")),
        ("program", json!("+/usr/bin/kvd")),
        ("program", json!("/opt/$kvd")),
        ("flags", json!(["--cors=a\nUser=root"])),
        ("clients", json!(["10.0.0.0/8; allow all"])),
    ] {
        let mut fields = json!({"flags": ["--client-networks="]});
        fields[field] = value;
        let error = generate(fields).unwrap_err().to_string();
        assert!(error.contains(&format!("cluster.yaml: {field}: \"")), "{field}: {error}");
    }
}

#[test]
fn words_stay_whole_in_units_and_pods() -> Result<()> {
    let folder = generate(json!({
        "program": "/my bin/kvd",
        "image": "example.org/kvd:1.10",
        "certificates": "/my \"100%\" $pki",
        "address-manager": "kvd",
        "virtual-addresses": [{"address": "10.0.0.9"}],
        "flags": ["--cors", "#$(A)$$b", "--host-whitelist=on", "--quota-backend-bytes", "-1"],
    }))?;
    let read = |name: &str| fs::read_to_string(folder.path().join(name));
    let authority = r#"=/my \"100%%\" $$pki/ca.crt" \"#;
    for (unit, flag) in [("kvd", "trusted-ca-file"), ("kvd-vip-10.0.0.9", "cacert")] {
        let unit = read(&format!("a/{unit}.service"))?;
        ensure!(unit.contains("\nExecStart=\"/my bin/kvd\" "), "{unit}");
        ensure!(unit.contains(&format!("\n  \"--{flag}{authority}\n")), "{unit}");
    }
    ensure!(read("a/kvd.service")?.contains("\n  \"#$$(A)$$$$b\" \\\n"));
    let pod: Value = serde_saphyr::from_str(&read("a/kvd.yaml")?)?;
    let command = pod["spec"]["containers"][0]["command"].as_array().cloned().unwrap_or_default();
    for word in ["#$$(A)$$$b", "-1", "--cert-file=/my \"100%\" $pki/server.crt"] {
        ensure!(command.contains(&json!(word)), "{word}: {pod}");
    }
    let local: Value = serde_saphyr::from_str(&read("kubeadm-local.yaml")?)?;
    let flags = [("cors", "#$$(A)$$$b"), ("host-whitelist", "on"), ("quota-backend-bytes", "-1")];
    let flags = flags.map(|(name, value)| json!({"name": name, "value": value}));
    assert_eq!(local["etcd"]["local"]["extraArgs"], json!(flags));
    assert_eq!(local["etcd"]["local"]["imageTag"], "1.10");
    Ok(())
}

#[test]
fn a_tag_that_kubeadm_cannot_upgrade_gets_a_warning() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let good =
        ["kvd", "a:5000/kvd", "kvd:v1.2.3", "kvd:1.2.3-4", "kvd:1.2.3_4"].map(|it| (it, false));
    let bad = ["kvd:latest", "kvd:1.2", "kvd:1.02.3", "kvd@sha256:12"].map(|it| (it, true));
    for (image, warns) in good.into_iter().chain(bad) {
        let fields = json!({"image": image, "members": [{"name": "a", "address": "10.0.0.1"}]});
        fs::write(folder.path().join("cluster.yaml"), fields.to_string())?;
        let mut kvctl = bare(*KVCTL);
        kvctl.args(["generate", "--topology=stacked", "cluster.yaml"]).current_dir(&folder);
        let said = String::from_utf8(running::output(&mut kvctl, b"")?.stderr)?;
        ensure!(said.contains("`kubeadm upgrade` will fail") == warns, "{image}: {said}");
    }
    Ok(())
}
