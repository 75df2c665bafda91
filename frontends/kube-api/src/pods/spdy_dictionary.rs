//! The zlib dictionary for SPDY/3 header blocks, a constant of the protocol.

/// The comma-separated words of the dictionary's first part, in which each word is prefixed with its length.
const LENGTH_PREFIXED_WORDS: &str = "\
    options,head,post,put,delete,trace,accept,accept-charset,accept-encoding,accept-language,accept-ranges,a\
    ge,allow,authorization,cache-control,connection,content-base,content-encoding,content-language,content-l\
    ength,content-location,content-md5,content-range,content-type,date,etag,expect,expires,from,host,if-matc\
    h,if-modified-since,if-none-match,if-range,if-unmodified-since,last-modified,location,max-forwards,pragm\
    a,proxy-authenticate,proxy-authorization,range,referer,retry-after,server,te,trailer,transfer-encoding,u\
    pgrade,user-agent,vary,via,warning,www-authenticate,method,get,status,200 OK,version,HTTP/1.1,url,public\
    ,set-cookie,keep-alive,origin";
const UNPREFIXED_TEXT: &str = "\
    100101201202205206300302303304305306307402405406407408409410411412413414415416417502504505203 Non-Author\
    itative Information204 No Content301 Moved Permanently400 Bad Request401 Unauthorized403 Forbidden404 No\
    t Found500 Internal Server Error501 Not Implemented503 Service UnavailableJan Feb Mar Apr May Jun Jul Au\
    g Sept Oct Nov Dec 00:00:00 Mon, Tue, Wed, Thu, Fri, Sat, Sun, GMTchunked,text/html,image/png,image/jpg,\
    image/gif,application/xml,application/xhtml+xml,text/plain,text/javascript,publicprivatemax-age=gzip,def\
    late,sdchcharset=utf-8charset=iso-8859-1,utf-,*,enq=0.";

pub(super) fn build() -> Vec<u8> {
    let prefixed = LENGTH_PREFIXED_WORDS
        .split(',')
        .flat_map(|it| (it.len() as u32).to_be_bytes().into_iter().chain(it.bytes()));
    prefixed.chain(UNPREFIXED_TEXT.bytes()).collect()
}
