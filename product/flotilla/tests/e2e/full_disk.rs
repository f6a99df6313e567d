//! A node on a small file system, which is filled and emptied again: writes are refused, reads are
//! served, and it all ends by itself.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use flotilla_resp::Value;
use tempfile::TempDir;

use crate::support::{Cluster, Wire, wait_for};

/// Room for some segments of the tests.
const DISK_BYTES: u64 = 40 << 20;
/// Room for the data of three nodes, which fill it.
const SHARED_DISK_BYTES: u64 = 300 << 20;
/// Snapshots that free what they can are there after this time: one that had no room is tried again
/// after 5 s.
const SNAPSHOTS_MADE: Duration = Duration::from_secs(6);
/// Values that take more than that.
const VALUES_MAX: usize = 150;

/// A file system in a file; unmounted when the test ends, however it ends.
struct SmallDisk {
    at: PathBuf,
    _image: TempDir,
}

impl SmallDisk {
    fn mount(at: PathBuf, bytes: u64) -> Self {
        let image = tempfile::tempdir().expect("a directory for the test");
        let path = image.path().join("image");
        let run = |command: &mut Command| {
            let output = command.output().expect("the tool is there");
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        };
        File::create(&path).and_then(|file| file.set_len(bytes)).expect("there is room");
        run(Command::new("mkfs.ext4").args(["-q", "-F", "-m", "0"]).arg(&path));
        std::fs::create_dir_all(&at).expect("there is room");
        run(Command::new("mount").args(["-o", "loop"]).arg(&path).arg(&at));
        Self { at, _image: image }
    }

    fn filler(&self) -> PathBuf {
        self.at.join("filler")
    }

    /// Takes all the room there is.
    fn fill(&self) {
        let filler = File::create(self.filler()).expect("there is room for a name");
        let mut offset = 0;
        for bytes in [1 << 20, 4096] {
            let piece = vec![1; bytes];
            while filler.write_all_at(&piece, offset).is_ok() && filler.sync_all().is_ok() {
                offset += bytes as u64;
            }
        }
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.at).status();
    }
}

fn ask(wire: &mut Wire, words: &[&str]) -> Value {
    let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
    wire.ask(&words).expect("the node lives")
}

fn info(wire: &mut Wire) -> String {
    let info = ask(wire, &["INFO", "persistence"]);
    String::from_utf8_lossy(info.as_bytes().expect("a text")).into_owned()
}

/// Counts until that is refused; gives what was acknowledged.
fn count_until_refused(wire: &mut Wire) -> i64 {
    let mut count = 1;
    loop {
        match ask(wire, &["INCR", "count"]) {
            Value::Integer(now) => count = now,
            refused => {
                let error = refused.as_error().expect("a number or an error");
                assert!(error.starts_with("MISCONF "), "{error}");
                return count;
            }
        }
        assert!(count < 50_000, "the disk is full, and the node must notice");
    }
}

/// Writes values of a megabyte until one is refused, also after snapshots have made what room they
/// can; gives how many there are.
fn write_until_refused(wire: &mut Wire) -> usize {
    let mut random = flotilla_sim::Random::new(7);
    for number in 0..VALUES_MAX {
        let value: String =
            (0..1 << 20).map(|_| char::from(b'a' + random.below(26) as u8)).collect();
        let until = Instant::now() + SNAPSHOTS_MADE;
        while let Some(error) = ask(wire, &["SET", &format!("key-{number}"), &value]).as_error() {
            assert!(error.starts_with("MISCONF "), "{error}");
            if Instant::now() > until {
                return number;
            }
        }
    }
    panic!("{VALUES_MAX} MiB have no room on each of three nodes");
}

fn restart(nodes: &mut Cluster, data: &Path) -> Wire {
    nodes.kill(1);
    assert!(data.is_dir());
    nodes.start_node(1);
    nodes.wait_until_ready();
    Wire::connect(nodes.port(1)).expect("it listens")
}

#[test]
#[ignore = "needs root and loop devices"]
fn a_full_disk_refuses_writes_serves_reads_and_recovers() {
    let mut nodes = Cluster::of_run(1);
    let disk = SmallDisk::mount(nodes.data(1), DISK_BYTES);
    nodes.start_node(1);
    nodes.wait_until_ready();
    let mut wire = Wire::connect(nodes.port(1)).expect("it listens");
    assert_eq!(ask(&mut wire, &["SET", "kept", "value"]), Value::Simple("OK".into()));
    assert!(info(&mut wire).contains("disk_full:no"));

    // Two segments are made ready in advance: they are as long as the one that is in use.
    let whole_segments = || {
        let files = std::fs::read_dir(&disk.at).expect("it is mounted").flatten();
        let segments =
            files.filter(|file| file.file_name().to_string_lossy().starts_with("segment"));
        let bytes: Vec<u64> =
            segments.filter_map(|file| Some(file.metadata().ok()?.len())).collect();
        bytes.iter().filter(|&bytes_of_one| Some(bytes_of_one) == bytes.iter().max()).count()
    };
    wait_for("segments made ready", || (whole_segments() >= 3).then_some(()));
    assert_eq!(ask(&mut wire, &["INCR", "count"]), Value::Integer(1));
    disk.fill();
    let count = count_until_refused(&mut wire);
    assert!(info(&mut wire).contains("disk_full:yes"));
    assert!(info(&mut wire).contains("aof_last_write_status:err"));
    assert_eq!(ask(&mut wire, &["GET", "kept"]).as_bytes(), Some(&b"value"[..]));
    let counted = count.to_string();
    assert_eq!(ask(&mut wire, &["GET", "count"]).as_bytes(), Some(counted.as_bytes()));
    assert!(ask(&mut wire, &["SET", "kept", "other"]).as_error().is_some());
    assert_eq!(ask(&mut wire, &["DEL", "gone"]), Value::Integer(0), "deletes have room");

    // A process that ends now starts again with what the reserve has left.
    let mut wire = restart(&mut nodes, &disk.at);
    assert_eq!(ask(&mut wire, &["GET", "count"]).as_bytes(), Some(counted.as_bytes()));

    // And again and again, if there is a little room: less than a segment, of which the first start
    // has begun the last one.
    let filler = std::fs::OpenOptions::new().write(true).open(disk.filler()).expect("it is there");
    let bytes = filler.metadata().expect("it is there").len();
    filler.set_len(bytes - (1 << 20)).expect("it can be cut");
    drop(filler);
    for _ in 0..3 {
        wire = restart(&mut nodes, &disk.at);
        assert_eq!(ask(&mut wire, &["GET", "count"]).as_bytes(), Some(counted.as_bytes()));
    }

    std::fs::remove_file(disk.filler()).expect("it is there");
    wait_for("writes are taken again", || {
        ask(&mut wire, &["SET", "kept", "other"]).as_error().is_none().then_some(())
    });
    assert_eq!(ask(&mut wire, &["INCR", "count"]), Value::Integer(count + 1));
    wait_for("it says so", || info(&mut wire).contains("disk_full:no").then_some(()));
    let mut wire = restart(&mut nodes, &disk.at);
    assert_eq!(ask(&mut wire, &["GET", "kept"]).as_bytes(), Some(&b"other"[..]));
    nodes.kill(1);
}

/// On a volume of their own nobody can make room for nodes but they themselves.
#[test]
#[ignore = "needs root and loop devices"]
fn a_disk_that_is_full_of_its_own_data_is_emptied_by_deletes() {
    let mut nodes = Cluster::of_run(3);
    let directory = nodes.data(1).parent().expect("it lies in the test's directory").to_owned();
    let disk = SmallDisk::mount(directory, SHARED_DISK_BYTES);
    nodes.start_all();
    let mut wire = Wire::connect(nodes.port(1)).expect("it listens");
    let count = write_until_refused(&mut wire);
    eprintln!("{count} values of 1 MiB on three nodes");
    assert!(count >= 15, "{count} MiB on each of three nodes are all that there is room for");
    assert_eq!(ask(&mut wire, &["GET", "key-0"]).as_bytes().map(<[u8]>::len), Some(1 << 20));

    // Also after a restart: one value after the other is deleted until there is room for another.
    drop(wire);
    (1..=3).for_each(|node| nodes.kill(node));
    nodes.start_all();
    let mut wire = Wire::connect(nodes.port(2)).expect("it listens");
    for number in 0..count / 2 {
        assert_eq!(ask(&mut wire, &["DEL", &format!("key-{number}")]), Value::Integer(1));
    }
    wait_for("writes are taken again", || {
        ask(&mut wire, &["SET", "small", "value"]).as_error().is_none().then_some(())
    });
    let mut left = count - count / 2;
    for round in 0..3 {
        let again = write_until_refused(&mut wire);
        // The disk has room for more or fewer keys, depending on when snapshots are made.
        let all = std::mem::take(&mut left) + again;
        assert!(all * 3 > count * 2, "round {round}: {all} after {count}");
        assert_eq!(ask(&mut wire, &["FLUSHALL"]), Value::Simple("OK".into()));
        wait_for("writes are taken again", || {
            ask(&mut wire, &["SET", "small", "value"]).as_error().is_none().then_some(())
        });
    }
    (1..=3).for_each(|node| nodes.kill(node));
    drop(disk);
}
