//! Downloads the selected parts of a commit. From a server that allows partial clones that is the commit with its trees,
//! and then the blobs of the selection. Any other server sends the whole commit.

use crate::client::{Client, Filter, Refused, Want};
use crate::commit::{Commit, VerifiedCommit};
use crate::limits::{ADDITION_BYTES_MAX, DOWNLOAD_BYTES_MAX, FILES_BYTES_MAX, Fix, TooLarge};
use crate::listing::Listing;
use crate::objects::{Extent, Objects};
use crate::remote::Head;
use crate::selection::Selection;
use crate::signers::AllowedSigners;
use anyhow::Error;
use bytes::Bytes;

/// Why a commit could not be fetched.
#[derive(Debug)]
pub enum FetchError {
    /// A download failed, and may succeed later.
    Unavailable(Error),
    /// The commit is malformed, exceeds a limit or lacks a required signature.
    Invalid(Error),
}

type Result<T> = std::result::Result<T, FetchError>;

/// Reads the selected parts of the commit of `head`. With `signers`, one of them must have signed it or its tag. `packs`
/// is empty, or comes from an earlier fetch of the same commit.
pub async fn fetch(
    client: &mut Client,
    head: &Head,
    signers: Option<&AllowedSigners>,
    selection: &mut Selection,
    packs: &Bytes,
) -> Result<Commit> {
    let mut objects = match Objects::decode(packs)? {
        Some(objects) => objects,
        None => download_commit(client, head, selection).await?,
    };
    let commit = VerifiedCommit::read(&objects, head, signers)?;
    let listing = Listing::new(&objects, commit.tree, selection)?;

    // What is read ahead now must also be checked out now, so the new size applies only to the next fetch.
    let current = selection.clone();
    if objects.extent == Extent::Partial {
        read_ahead(client, &listing, &mut objects, selection).await?;
        if let Err(error) = download_blobs(client, &listing, &mut objects).await {
            objects = fall_back(client, head, error).await?;
        }
    }
    Ok(commit.with_files(listing, &objects, &current)?)
}

async fn download_commit(client: &mut Client, head: &Head, selection: &Selection) -> Result<Objects> {
    if selection.components().next().is_none() {
        return download_whole(client, head, Fix::SetPath).await;
    }
    if !client.allows_partial_clones().await.map_err(FetchError::from_download)? {
        return download_whole(client, head, Fix::AllowPartialClones).await;
    }
    match client.download(&Want::commit(head, Some(Filter::NoBlobs)), DOWNLOAD_BYTES_MAX).await {
        Ok(pack) => Ok(Objects::new(Extent::Partial, pack)?),
        Err(error) => fall_back(client, head, FetchError::from_download(error)).await,
    }
}

/// Downloads the whole commit after a request of a partial clone has failed, because a server can offer filters and
/// still forbid some of them, or the objects that no ref points to.
async fn fall_back(client: &mut Client, head: &Head, failure: FetchError) -> Result<Objects> {
    let FetchError::Unavailable(cause) = failure else { return Err(failure) };
    let whole = download_whole(client, head, Fix::AllowPartialClones).await;
    if cause.is::<Refused>() {
        return whole;
    }
    // The failure may be temporary, so it must not make a large commit invalid for good.
    whole.map_err(|_| FetchError::Unavailable(cause))
}

/// `fix` is the advice for a commit that is too large.
async fn download_whole(client: &mut Client, head: &Head, fix: Fix) -> Result<Objects> {
    let advise = |mut error: Error| {
        if let Some(too_large) = error.downcast_mut::<TooLarge>() {
            too_large.fix = fix;
        }
        error
    };
    let pack = client.download(&Want::commit(head, None), DOWNLOAD_BYTES_MAX).await;
    let pack = pack.map_err(advise).map_err(FetchError::from_download)?;
    Ok(Objects::new(Extent::Whole, pack).map_err(advise)?)
}

async fn read_ahead(
    client: &mut Client,
    listing: &Listing,
    objects: &mut Objects,
    selection: &mut Selection,
) -> Result<()> {
    if selection.needed.is_empty() || listing.missing_blobs(objects).is_empty() {
        return Ok(());
    }
    let trees = listing.trees_to_read_ahead(objects, selection)?;
    if !trees.is_empty() {
        let pack =
            client.download(&Want::objects(&trees, Some(Filter::SmallBlobs)), ADDITION_BYTES_MAX).await;
        // Nothing depends on this download. If the server is down, the next one says so.
        if pack.and_then(|pack| objects.add(pack)).is_err() {
            selection.read_ahead.shrink();
        }
    }
    selection.read_ahead.grow();
    Ok(())
}

async fn download_blobs(client: &mut Client, listing: &Listing, objects: &mut Objects) -> Result<()> {
    let blobs = listing.missing_blobs(objects);
    if blobs.is_empty() {
        return Ok(());
    }
    let pack = client.download(&Want::objects(&blobs, None), ADDITION_BYTES_MAX).await;
    let pack = pack.map_err(|error| {
        // Trees do not tell the size of a file, so the download is the first to show it.
        if error.is::<TooLarge>() { TooLarge::selection(FILES_BYTES_MAX >> 20, "MiB").into() } else { error }
    });
    Ok(objects.add(pack.map_err(FetchError::from_download)?)?)
}

impl FetchError {
    fn from_download(error: Error) -> Self {
        if error.is::<TooLarge>() { Self::Invalid(error) } else { Self::Unavailable(error) }
    }
}

impl From<Error> for FetchError {
    fn from(error: Error) -> Self {
        Self::Invalid(error)
    }
}
