//! What an operator does with a machine after a disaster.

use std::collections::BTreeMap;
use std::sync::Arc;

use kvd_core::command::Membership;
use kvd_core::ids::Incarnation;
use kvd_core::snapshot::Piece;
use kvd_core::snapshot::founding::Founding;
use kvd_etcd_files::{FileError, SnapshotFile};
use kvd_member::stores::Stores as _;
use kvd_storage::datadir::{DataDir, Identity, Marker};
use kvd_storage::fs::Disk;

use super::life::CLUSTER;
use super::{DATA_DIR, Machine, id};

impl Machine {
    /// Creates a new member from a snapshot, as `kvctl snapshot restore` does for each founder, with the revision
    /// raised by this much. Its host must not run.
    ///
    /// # Panics
    /// If the snapshot is not complete.
    pub fn restore(&self, snapshot: &[u8], revisions_skipped: i64) {
        self.wipe();
        let nodes: BTreeMap<_, _> =
            (0..self.flags.members).map(|index| (id(index), self.peer_url(index))).collect();
        let members = Membership { voters: vec![nodes.keys().copied().collect()], nodes };
        let disk: Arc<dyn Disk> = Arc::new(self.state().disk.clone());
        let incarnation = Incarnation(self.state().incarnation);
        let identity = Identity { cluster: CLUSTER, member: id(self.index), incarnation };
        let data_dir =
            DataDir::open_or_create(Arc::clone(&disk), DATA_DIR.as_ref(), Some(identity));
        let data_dir = data_dir.expect("the disk is well");
        data_dir.markers().write(&Marker::Founding(false)).expect("the disk is well");
        let mut store = self.state().stores.create().expect("memory has room");
        let mut put = |piece| {
            let put = match piece {
                Piece::Row { table, id, row } => store.put_row(table, id, row),
                Piece::Block { id, block } => store.put_block(id, block),
                Piece::Header { .. } | Piece::End => Ok(()),
            };
            put.expect("memory has room");
        };
        let mut founding = Founding::default();
        let mut file = SnapshotFile::of(snapshot).expect("a snapshot");
        let filled = file.pieces(|piece| -> Result<(), FileError> {
            founding.take(piece)?.into_iter().for_each(&mut put);
            Ok(())
        });
        filled.expect("a whole snapshot");
        let (rows, meta) = founding.finish(members, revisions_skipped).expect("a whole snapshot");
        rows.into_iter().for_each(put);
        let store = store.finish(&meta).and_then(|store| store.make_live());
        store.expect("memory has room");
        let begun = kvd_backup::begin_log(&disk, data_dir.wal(), meta.applied, 1);
        begun.expect("the disk is well");
    }

    /// From its next start on, it continues without the others, which are lost for good; or it starts normally again.
    pub fn go_on_alone(&self, alone: bool) {
        self.state().goes_on_alone = alone;
    }
}
