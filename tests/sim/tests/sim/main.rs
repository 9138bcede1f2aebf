//! A batch of seeds, and scripted scenarios for situations that seeds reach too rarely.

mod backups;
mod batch;
mod disaster;
mod diverged;
mod fair;
mod full_disk;
mod handover;
mod leader;
mod quota;
mod repair;
mod scene;
mod sick;
mod timing;
mod values;

/// Names the mutant in a process that this program starts.
const MUTANT: &str = "SCENE_MUTANT";

/// The runs of a scene in which a mutant must show. Unlike a seed, a scene leaves the order of tasks to chance, and a
/// mutant that must win a race shows in about every second run.
const RUNS_MAX: usize = 24;

/// Each mutant runs in its own process, which repeats the scene's test with the mutant.
#[test]
fn mutants_are_found() {
    let program = std::env::current_exe().expect("this test has a program");
    for (mutant, scene) in kvd_sim::FOUND_BY_SCENES {
        let run = || {
            let mut command = std::process::Command::new(&program);
            let run = command.args([scene, "--exact"]).env(MUTANT, mutant).output();
            let said = String::from_utf8_lossy(&run.expect("it starts again").stdout).into_owned();
            assert!(said.contains("running 1 test"), "there is no scene {scene}");
            said.contains("1 failed")
        };
        assert!((0..RUNS_MAX).any(|_| run()), "{scene} does not find {mutant}");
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
