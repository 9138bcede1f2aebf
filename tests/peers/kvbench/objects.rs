//! kvbench takes kvd through the life of a store with real objects. The command needs Go and kube-apiserver.

use anyhow::Result;
use kvd_kit::cluster::Program;

use crate::kvbench::support::{report, rows};

/// The client fails if a list or its watch has a value that it did not write.
#[test]
fn values_are_written_and_read_and_shrink_as_real_ones_do() -> Result<()> {
    let target = format!("--target=kvd={}", Program::kvd()?.path().display());
    let short =
        "--members=1 --objects=120 --workloads=8 --updates=40 --rate=20 --seconds=0.1 --rounds=1";
    for (values, bytes, ratio) in
        [("pods", 9000..20_000, 2.5..3.5), ("secrets", 1000..8000, 0.9..1.01)]
    {
        let report = report(
            &format!("objects {short} --busy=20 --values={values}"),
            std::slice::from_ref(&target),
        )?;
        let row = &rows(&report, 1)[0];
        assert!(
            row["value_bytes"].as_u64().is_some_and(|all| bytes.contains(&(all / 160))),
            "{row}"
        );
        assert!(row["zstd_ratio"].as_f64().is_some_and(|it| ratio.contains(&it)), "{row}");
        assert!(row["busy_per_second"][1].as_f64() > Some(0.0), "{row}");
        assert!(row["joining"]["count"].as_u64() > Some(0), "{row}");
    }
    Ok(())
}
