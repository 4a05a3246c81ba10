#!/bin/sh
# Assembles the container image's file system.
#   deploy/rootfs.sh BINARY FOLDER
# FOLDER/root gets the binary, its shared libraries, CA certificates and one user. FOLDER/data is the empty data
# directory. It is separate because the image copies it with that user as the owner.
set -eu
binary=$1
rm -rf "$2"
mkdir -p "$2/data"
touch "$2/data/.keep"
folder=$2/root
mkdir -p "$folder/usr/bin" "$folder/etc/ssl/certs"
cp "$binary" "$folder/usr/bin/fanfare"
strip "$folder/usr/bin/fanfare"
# Copy the loader and shared libraries to their original paths, plus those that name resolution loads at run time.
libraries=$(ldd "$binary" | grep -o '/[^ ]*')
for library in $libraries $(dirname "$(echo "$libraries" | grep 'libc\.so')")/libnss_dns.so.2 \
    $(dirname "$(echo "$libraries" | grep 'libc\.so')")/libnss_files.so.2 \
    $(dirname "$(echo "$libraries" | grep 'libc\.so')")/libresolv.so.2; do
    mkdir -p "$folder$(dirname "$library")"
    cp -L "$library" "$folder$library"
done
if [ -f /etc/ssl/certs/ca-certificates.crt ]; then
    cp /etc/ssl/certs/ca-certificates.crt "$folder/etc/ssl/certs/"
fi
echo 'fanfare:x:65532:65532::/var/lib/fanfare:/nonexistent' > "$folder/etc/passwd"
echo 'fanfare:x:65532:' > "$folder/etc/group"
echo 'hosts: files dns' > "$folder/etc/nsswitch.conf"
