//! The API as transcripts: recorded answers of a real etcd, which kvd must give too. The lab records them.

use anyhow::Result;
use kvd_kit::cluster::Program;
use kvd_tests::script::batch;

#[test]
fn kvd_answers_as_recorded() -> Result<()> {
    batch::compare(&Program::kvd()?)
}
