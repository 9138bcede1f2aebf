//! Runs one seed: prints a report on stdout, or the violation on stderr.

mod scenes;

use std::process::ExitCode;

use clap::Parser;
use kvd_sim::drill;
use kvd_sim::run::run;
use mad_turmoil::time::SimClocksGuard;
use rand::SeedableRng;
use rand::rngs::StdRng;

/// The same allocator as the server's: a run makes mostly small allocations.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Simulates a cluster under faults; the seed determines the whole run.
#[derive(Parser)]
struct Arguments {
    /// Seed of the run. In a scene it decides the order of tasks and the election timeouts.
    #[arg(default_value_t = 0)]
    seed: u64,
    /// Play the scene of this name instead of random faults.
    #[arg(long, conflicts_with = "drill")]
    scene: Option<String>,
    /// Print the names of all scenes.
    #[arg(long, exclusive = true)]
    scenes: bool,
    /// Run the drill of this name instead of random faults.
    #[arg(long)]
    drill: Option<String>,
    /// Write the members' log to stderr, with simulated time.
    #[arg(long)]
    log: bool,
    /// Build this deliberate mistake into the members, by its name.
    #[cfg(feature = "mutants")]
    #[arg(long)]
    mutant: Option<String>,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if arguments.scenes {
        scenes::all().for_each(|(name, _)| kvd_sim::log::print(&name));
        return ExitCode::SUCCESS;
    }
    #[cfg(feature = "mutants")]
    if let Err(unknown) = put_in(arguments.mutant.as_deref()) {
        eprintln!("no mutant is called {unknown}");
        return ExitCode::from(2);
    }
    if arguments.log {
        kvd_sim::log::to_stderr();
    }
    // As in the server, a panic in any task ends the process.
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        std::process::abort();
    }));
    // Must come before any use of randomness or time: keys of hash maps, tokio's and openraft's random numbers.
    mad_turmoil::rand::set_rng(StdRng::seed_from_u64(arguments.seed));
    let clocks = SimClocksGuard::init();
    // A separate thread, because this one may have drawn random numbers for its log or arguments.
    let result = std::thread::spawn(move || match (&arguments.scene, &arguments.drill) {
        (Some(name), _) => scenes::play(name),
        (_, Some(name)) => drill::run(name, arguments.seed),
        _ => serde_json::to_string(&run(arguments.seed)?).map_err(|error| error.to_string()),
    });
    let result = result.join();
    drop(clocks);
    let Ok(result) = result else { return ExitCode::FAILURE };
    match result {
        Ok(report) => {
            kvd_sim::log::print(&report);
            ExitCode::SUCCESS
        }
        Err(violation) => {
            eprintln!("{violation}");
            ExitCode::FAILURE
        }
    }
}

/// Activates the requested mutant.
#[cfg(feature = "mutants")]
fn put_in(name: Option<&str>) -> Result<(), String> {
    use kvd_core::mutants::{Mutant, select};

    let Some(name) = name else { return Ok(()) };
    let mutant = Mutant::ALL.iter().find(|mutant| mutant.name() == name);
    select(*mutant.ok_or_else(|| name.to_owned())?);
    Ok(())
}
