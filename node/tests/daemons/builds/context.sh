# Creates the context of the Dockerfiles in dockerfiles.txt.
mkdir -p src/lib src/empty private logs
for name in a.txt b.txt c.md .hidden 'with space' grüße src/main.c src/lib/util.c private/key logs/a.log logs/keep.log; do
    echo "$name" >"$name"
done
echo long >"src/$(printf %0150d 1)"
: >src/zero
printf '#!/bin/sh\necho "$@"\n' >tool.sh
chmod 755 tool.sh
chmod 700 private
chmod 600 private/key
chown 12:34 b.txt
ln -s main.c src/link
ln -s nowhere src/dangling
ln -s a.txt file-link
ln -s src/lib directory-link
tar -cf plain.tar --owner 7 --group 8 --numeric-owner src private
gzip <plain.tar >packed.bin
gzip <a.txt >text.gz
printf '**/*.log\n!logs/keep.log\nDockerfile\n' >.dockerignore
