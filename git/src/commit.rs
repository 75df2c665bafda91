//! Finds a commit in a pack, and checks its signature.

use crate::files;
use crate::pack::Objects;
use crate::remote::Head;
use crate::signers::AllowedSigners;
use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use gix_hash::{Kind::Sha1, ObjectId};
use gix_object::{CommitRef, CommitRefIter, Kind, TagRef, TagRefIter};
use serde::{Deserialize, Serialize};

/// A commit with its files.
#[derive(Clone, Serialize, Deserialize)]
pub struct Commit {
    /// The full ID.
    pub id: String,
    /// The author's name and email address.
    pub author: String,
    /// The first line of the message.
    pub subject: String,
    /// The commit's files, serialized in the format that [`files::check_out`] reads.
    #[serde(skip)]
    pub files: Bytes,
}

impl Commit {
    /// Reads the commit of `head`. With `signers`, one of them must have signed it or its tag.
    pub fn from_pack(pack: Vec<u8>, head: &Head, signers: Option<&AllowedSigners>) -> Result<Self> {
        let objects = Objects::expand(pack)?;
        let mut id = ObjectId::from_hex(head.object.as_bytes())?;
        let tag = objects.get(id, Kind::Tag).ok();
        while let Ok(tag) = objects.get(id, Kind::Tag) {
            id = TagRef::from_bytes(tag, Sha1)?.target();
        }
        ensure!(id == ObjectId::from_hex(head.commit.as_bytes())?, "the server sent the wrong commit");
        let data = objects.get(id, Kind::Commit)?;
        let commit = CommitRef::from_bytes(data, Sha1)?;
        let author = format!("{:.200}", commit.author.to_string().split_inclusive('>').next().unwrap_or(""));
        if let Some(signers) = signers {
            let verified = verify_commit(data, signers).or_else(|error| match tag {
                Some(tag) => verify_tag(tag, &head.reference, signers)
                    .with_context(|| format!("{error:#}, and its tag is not accepted either")),
                None => Err(error),
            });
            verified.with_context(|| format!("commit {id} by {author} is rejected by --signed-by"))?;
        }
        let files = files::flatten(&objects, commit.tree())?.into();
        let subject = commit.message_summary().to_string().chars().take(200).collect();
        Ok(Self { id: id.to_string(), author, subject, files })
    }
}

impl std::fmt::Debug for Commit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Commit").field("id", &self.id).finish_non_exhaustive()
    }
}

fn verify_commit(data: &[u8], signers: &AllowedSigners) -> Result<()> {
    let (signature, signed) = CommitRefIter::signature(data, Sha1)?.context("the commit is not signed")?;
    signers.verify(&signature, &signed.to_bstring())
}

fn verify_tag(data: &[u8], reference: &str, signers: &AllowedSigners) -> Result<()> {
    let (signature, signed) = TagRefIter::signature(data).context("the tag is not signed")?;
    // The signed tag name must match the ref, or anyone who can push could republish an old release as the highest
    // version.
    let name = TagRef::from_bytes(data, Sha1)?.name;
    ensure!(reference == format!("refs/tags/{name}"), "the tag was signed under the name {name}");
    signers.verify(signature.data, &signed.to_bstring())
}
