//! Files that a deployment has copied from its project directory into the cluster.

declare! {
    /// The files of one relative bind mount. Only their digest is in the log.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct Upload [level 7] [wire Upload] {
        /// The path in the project, for messages.
        pub path: String,
        /// The SHA-256 of the manifest, in hexadecimal.
        pub digest: String,
        /// The size of the files, without placeholders such as `.gitkeep`.
        pub bytes: u64,
        /// Whether the mount is a single file, which the manifest lists as [`Upload::SINGLE_FILE_NAME`].
        pub is_file: bool,
        /// What happens to files that have changed both in the project and in the volume.
        pub on_conflict: OnConflict,
        /// Orders the uploads that different services make to one volume; the upload with the highest number is merged
        /// into the volume. Assigned by the leader.
        pub sequence: u64,
    }
}

impl Upload {
    /// The file name used in the manifest and the volume when the upload is a single file.
    pub const SINGLE_FILE_NAME: &str = "file";

    /// Whether a volume's name marks it as backing a relative bind mount.
    pub fn is_volume(name: &str) -> bool {
        name.contains("_path.") || name.contains("_file.")
    }

    /// Whether a string is a SHA-256 digest in lowercase hexadecimal.
    pub fn is_digest(text: &str) -> bool {
        text.len() == 64 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
    }
}

declare! {
    /// What happens to a file that has changed both in the project and in the volume.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub enum OnConflict [level 7] [wire OnConflict, or default] {
        /// The upload is rejected, and no files are merged into the volume.
        #[default]
        Reject,
        /// The volume's file stays.
        Keep,
        /// The volume is snapshotted, and then its file is replaced with the project's file.
        Replace,
    }
}
