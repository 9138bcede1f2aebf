//! A batch of seeds, and scripted scenarios for situations that seeds reach too rarely.

mod backups;
mod batch;
mod disaster;
mod diverged;
mod leader;
mod scene;

/// Names the mutant in a process that this program starts.
const MUTANT: &str = "SCENE_MUTANT";

/// Each mutant runs in its own process, which repeats the scene's test with the mutant.
#[test]
fn mutants_are_found() {
    let program = std::env::current_exe().expect("this test has a program");
    for (mutant, scene) in kvd_sim::FOUND_BY_SCENES {
        let mut command = std::process::Command::new(&program);
        let run = command.args([scene, "--exact"]).env(MUTANT, mutant).output();
        let run = run.expect("it starts again");
        let said = String::from_utf8_lossy(&run.stdout);
        assert!(said.contains("1 failed"), "{scene} does not find {mutant}:\n{said}");
    }
}

/// Activates the mutant that the environment names.
fn put_in_mutant() {
    use kvd_core::mutants::{Mutant, select};

    static ONCE: std::sync::Once = std::sync::Once::new();
    let wanted = std::env::var(MUTANT).ok();
    let found = Mutant::ALL.iter().find(|mutant| Some(mutant.name()) == wanted.as_deref());
    ONCE.call_once(|| found.copied().into_iter().for_each(select));
}
