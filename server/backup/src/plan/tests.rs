//! Cases of the plan that the simulator does not make: format 1, foreign files, and clocks that were set back.

use kvd_core::ids::Term;

use super::earlier::Content;
use super::*;

const DIRECTORY: HistoryDirectory = HistoryDirectory { cluster: ClusterId(7), history: 10 };

fn at(seconds: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(1_700_000_000 + seconds)
}

/// A point whose revision is its index.
fn point(index: u64, uptime: u64, time: u64) -> Point {
    let revision = Revision(index.cast_signed());
    let position = StateId { index: Index(index), term: Term(2), revision, hash: index };
    Point { at: position, uptime: Duration::from_secs(uptime), time: at(time) }
}

fn chain(begun: u64, revision: i64, parts: &[(u32, u64)]) -> Vec<String> {
    let time = |seconds| shown(at(seconds)).replace(':', "-");
    let parts =
        parts.iter().map(|(number, until)| format!("journal-{number:08}_{}.log", time(*until)));
    let files = parts.chain(["snapshot.db".to_owned()]);
    files.map(|file| format!("{}_r{revision}/{file}", time(begun))).collect()
}

/// `contents` has the first and last index of each chain with a journal.
fn catalog(chains: &[Vec<String>], contents: &[(u64, u64)], names: &[Name]) -> Catalog {
    let paths = chains.concat().into_iter().chain(names.iter().map(|name| DIRECTORY.path(name)));
    let objects: Vec<_> = paths.map(|path| Object { path, bytes: 1 }).collect();
    let mut chains = earlier::chains(&objects);
    let with_journal = chains.iter_mut().filter(|chain| chain.ends().is_some());
    for (chain, (first, last)) in with_journal.zip(contents) {
        chain.content = Some(Content { first: Index(*first), last: Index(*last), has_put: true });
    }
    Catalog::new(&objects, chains).unwrap()
}

fn route(catalog: &Catalog, moment: Moment) -> anyhow::Result<Route> {
    catalog.choose(moment, None)?.route(moment, &Damaged::new())
}

fn refusal(catalog: &Catalog, moment: Moment) -> String {
    route(catalog, moment).unwrap_err().to_string()
}

#[test]
fn a_moment_is_a_revision_or_a_time() {
    assert_eq!(Moment::parse("12"), Some(Moment::Revision(12)));
    for text in ["2023-11-14T22:13:25Z", "2023-11-14 22:13:25"] {
        assert_eq!(Moment::parse(text), Some(Moment::Time(at(5))));
    }
    for bad in ["", "0", "-1", "yesterday", "22:13"] {
        assert_eq!(Moment::parse(bad), None, "{bad}");
    }
}

#[test]
fn names_are_read_as_they_are_written() {
    let point = point(12, 3, 5);
    let text = "00000000000000000012_t2_r12_h000000000000000c_2023-11-14T22-13-25.000Z_u3000";
    for (name, expected) in [
        (Name::Snapshot(point), format!("state-{text}/snapshot.db")),
        (Name::Checked(point), format!("state-{text}/checked")),
        (Name::Part(Index(9), point), format!("journal-00000000000000000009_{text}.log")),
        (Name::Part(Index(12), point), format!("idle-{text}")),
        (Name::Members(point.uptime, [1, 255].into()), "members-3000_00000001.000000ff".to_owned()),
    ] {
        assert_eq!(DIRECTORY.path(&name), format!("v2-0000000000000007-0000000a/{expected}"));
        assert_eq!(Name::parse(&expected), Some(name));
        assert_eq!(Name::parse(&format!("{expected}.bak")), None);
    }
    assert_eq!(Name::parse(&format!("journal-00000000000000000013_{text}.log")), None);
    assert!(!["", "lost+found", "x_r1", "v2-7-a", "v3-api"].into_iter().any(Catalog::has_backups));
}

#[test]
fn a_later_format_is_refused() {
    let later = Object { path: "v3-0000000000000007-0000000a/file".to_owned(), bytes: 1 };
    let refused = Catalog::new(&[later], Vec::new()).err().unwrap();
    assert!(refused.to_string().contains("a later release"), "{refused}");
}

/// A history with one entry every 10 s, at these times of day.
fn with_times(times: &[u64]) -> Catalog {
    let mut names = vec![Name::Snapshot(point(1, 0, times[0]))];
    for (index, time) in (1..).zip(&times[1..]) {
        names.push(Name::Part(Index(index), point(index + 1, 10 * index, *time)));
    }
    catalog(&[], &[], &names)
}

#[test]
fn a_time_that_a_clock_showed_twice_is_refused() {
    let catalog = with_times(&[100, 110, 120, 130, 120, 130, 140, 150]);
    for time in [111, 125, 139] {
        assert!(refusal(&catalog, Moment::Time(at(time))).contains("was set between"), "{time}");
    }
    assert_eq!(route(&catalog, Moment::Time(at(102))).unwrap().parts.len(), 1);
    assert_eq!(route(&catalog, Moment::Time(at(145))).unwrap().parts.len(), 7);
}

#[test]
fn a_clock_that_was_wrong_for_a_while_spoils_only_that_while() {
    for wrong in [5000, 20] {
        let catalog = with_times(&[1000, 1010, wrong, wrong + 10, 1040, 1050]);
        assert!(refusal(&catalog, Moment::Time(at(1025))).contains("was wrong"));
        assert!(refusal(&catalog, Moment::Time(at(1051))).contains("the backup ends"));
        assert!(route(&catalog, Moment::Time(at(wrong + 5))).is_err());
        assert_eq!(route(&catalog, Moment::Time(at(1005))).unwrap().misdated, Index(0));
        assert_eq!(route(&catalog, Moment::Time(at(1045))).unwrap().misdated, Index(5));
    }
}

#[test]
fn the_mark_of_a_lost_snapshot_shows_a_gap() {
    let catalog =
        catalog(&[], &[], &[Name::Snapshot(point(1, 0, 0)), Name::Checked(point(9, 90, 90))]);
    assert!(refusal(&catalog, Moment::Newest).contains("the journal has a gap"));
}

#[test]
fn only_a_checked_snapshot_makes_older_ones_outdated() {
    let points = [point(1, 0, 0), point(2, 100, 100), point(3, 200, 200)];
    let outdated = |checked: usize| {
        let mut names = points.map(Name::Snapshot).to_vec();
        names.push(Name::Checked(points[checked]));
        retention::outdated(&catalog(&[], &[], &names).histories[0], Duration::from_secs(100))
    };
    assert_eq!(outdated(1), [DIRECTORY.path(&Name::Snapshot(points[0]))]);
    assert!(outdated(0).is_empty() && outdated(2).is_empty());
}

#[test]
fn format_1_refuses_a_time_after_its_end_and_shows_a_missing_part() {
    let catalog = catalog(&[chain(0, 1, &[(0, 10), (2, 30)]), chain(100, 9, &[])], &[(4, 20)], &[]);
    assert!(refusal(&catalog, Moment::Time(at(191))).contains("the backup ends at"));
    assert_eq!(route(&catalog, Moment::Time(at(50))).unwrap().least_revision, Revision(9));
    let first = catalog.all(None).unwrap()[0].spans().remove(0);
    assert_eq!((first.to, first.gap_until), (at(10), Some(at(100))));
}

#[test]
fn format_1_tells_an_empty_start_and_a_rehearsal_from_its_cluster() {
    let own = || chain(0, 1, &[(0, 10), (1, 60)]);
    for other in [chain(100, 1, &[]), chain(100, 1_000_000_005, &[]), chain(30, 5, &[])] {
        let catalog = catalog(&[own(), other], &[(4, 20)], &[]);
        assert!(refusal(&catalog, Moment::Newest).contains("2 histories could be meant"));
        assert_eq!(route(&catalog, Moment::Revision(3)).unwrap().begun, at(0));
    }
}

#[test]
fn an_upgraded_cluster_is_one_line_of_history() {
    let with =
        |snapshot| catalog(&[chain(0, 1, &[(0, 10)])], &[(4, 20)], &[Name::Snapshot(snapshot)]);
    let upgraded = with(point(25, 0, 50));
    assert_eq!(route(&upgraded, Moment::Newest).unwrap().begun, at(50));
    assert_eq!(route(&upgraded, Moment::Revision(3)).unwrap().begun, at(0));
    assert!(refusal(&with(point(3, 0, 50)), Moment::Newest).contains("2 histories"));
}

#[test]
fn format_1_is_another_history_if_it_has_other_members() {
    let names = [Name::Members(Duration::ZERO, [1, 2].into()), Name::Snapshot(point(25, 0, 50))];
    let mut catalog = catalog(&[chain(0, 1, &[(0, 10)])], &[(4, 20)], &names);
    catalog.earlier[0].roster = [1, 2].into();
    assert!(route(&catalog, Moment::Newest).is_ok());
    catalog.earlier[0].roster = [3, 4].into();
    assert!(refusal(&catalog, Moment::Newest).contains("2 histories"));
}

/// Which of two histories a restore takes. Each has a cluster, its first and last revision, and their times.
fn taken(histories: [(u64, [u64; 2], [u64; 2]); 2], moment: Moment) -> Option<usize> {
    let files = (0..).zip(histories).flat_map(|(history, (cluster, [first, last], [from, to]))| {
        let names = [
            Name::Snapshot(point(first, 0, from)),
            Name::Part(Index(first), point(last, to - from, to)),
        ];
        names.map(|name| HistoryDirectory { cluster: ClusterId(cluster), history }.path(&name))
    });
    let objects: Vec<_> = files.map(|path| Object { path, bytes: 1 }).collect();
    Catalog::new(&objects, Vec::new()).unwrap().choose(moment, None).ok()?.id().parse().ok()
}

#[test]
fn a_moment_that_production_has_not_stored_is_not_taken_from_another_cluster() {
    let production = (7, [1, 50], [100, 200]);
    for cluster in [7, 8] {
        // It began earlier, later, or while production waits for its next part.
        for times in [[90, 208], [150, 208], [201, 208]] {
            for moment in [Moment::Revision(55), Moment::Time(at(205))] {
                assert_eq!(
                    taken([production, (cluster, [1, 90], times)], moment),
                    None,
                    "{times:?}"
                );
            }
        }
    }
    for moment in [Moment::Revision(55), Moment::Time(at(20))] {
        let ended = |cluster| taken([production, (cluster, [1, 90], [0, 50])], moment);
        assert_eq!([7, 8].map(ended), [Some(1), None]);
    }
}

#[test]
fn the_histories_of_one_cluster_serve_their_moments() {
    let (earlier, jump) = ((7, [1, 50], [100, 200]), 1_000_000_000);
    let stranger = (8, [jump + 60, jump + 69], [203, 400]);
    assert_eq!(taken([earlier, stranger], Moment::Time(at(205))), None);
    // Forced, restored, and restored at other addresses.
    for (cluster, first) in [(7, 51), (7, jump + 60), (8, jump + 50)] {
        let both = [earlier, (cluster, [first, first + 9], [300, 400])];
        let moments = [Moment::Revision(20), Moment::Time(at(150))];
        assert_eq!(moments.map(|moment| taken(both, moment)), [Some(0); 2]);
        let moments = [Moment::Revision(first.cast_signed() + 5), Moment::Time(at(350))];
        assert_eq!(moments.map(|moment| taken(both, moment)), [Some(1); 2]);
    }
}
