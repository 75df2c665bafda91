//! The form in which a Docker API client submitted a service. Tools such as Terraform and Ansible compare what they
//! read with what they sent, so the API echoes the client's form wherever it is equivalent. It has no effect on tasks.

declare! {
    /// The differences between a request to Docker's API and the service's spec.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct Spelling [level 7] [wire Spelling] {
        /// The client named no network, so the service joined the default one.
        pub omits_networks: bool,
        /// The client named the image without a digest.
        pub omits_digest: bool,
        /// The client named no platforms, so they are those of the image.
        pub omits_platforms: bool,
        /// The client named no versions of secrets and configs.
        pub omits_versions: bool,
        /// The client listed the networks outside of the task template, as API versions before 1.44 allow.
        pub has_legacy_networks: bool,
        /// Counts the requests, so that each update gives the service a new version, as it does in Docker.
        pub updates: u64,
        /// The remaining differences between the request and the spec, as JSON that only the `formats` crate
        /// interprets. They may contain secrets.
        pub differences: String,
    }
}

impl Spelling {
    /// The size limit of [`Spelling::differences`].
    pub const DIFFERENCES_BYTES_MAX: usize = 256 << 10;
}
