#!/bin/sh
# What all images run. It reports its progress in /tmp/state, and begins only once the test has opened that file.
report() { echo "$1" >/tmp/state; }
finish() { report "$1"; exit "$2"; }
trap 'finish stopped 143' TERM

rm -f /tmp/go
report started
until [ -s /tmp/go ]; do sleep 0.1; done
case $(cat /tmp/go)/$IMAGE in
    outdated/* | *-crash) sleep 0.3; finish failed 1 ;;
    *-unhealthy) sleep 86400 & ;;
    */app:*)
        echo "$IMAGE" >/tmp/index.html
        httpd -f -p 8000 -h /tmp &
        report listening
        ;;
    *-slow) sleep 30 & ;;
    *) sleep 2 & ;;
esac
wait
finish completed 0
