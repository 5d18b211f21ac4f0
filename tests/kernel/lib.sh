# shellcheck shell=bash
# Boots Debian's kernel in QEMU on this machine's files, which the guest sees read-only. It has no network card.
guest=${XDG_CACHE_HOME:-$HOME/.cache}/skein/guest

# Unpacks the kernel and an NFS server into $guest, and sets the command $qemu.
fetch_kernel() {
  install "qemu-system-x86_64 modprobe busybox" qemu-system-x86 kmod busybox-static
  [ -e "$guest/done" ] || (
    mkdir -p "$guest" && cd "$guest" || exit
    mapfile -t libraries < <(apt-get install -s --no-install-recommends nfs-kernel-server | awk '/^Inst lib/ {print $2}')
    apt-get download -qq "$(apt-cache depends linux-image-amd64 | sed -n 's/.*Depends: //p')" nfs-kernel-server "${libraries[@]}" 2>/dev/null
    for deb in ./*.deb; do dpkg -x "$deb" . && rm "$deb"; done
    [ -e lib ] || ln -s usr/lib lib
    depmod -b . "$(ls lib/modules)" && touch "done"
  )
  # shellcheck disable=SC2034,SC2054
  qemu=(qemu-system-x86_64 -nographic -no-reboot -nic none -kernel "$guest"/boot/vmlinuz-* -append "console=ttyS0 quiet mitigations=off panic=-1"
    -virtfs local,path=/,mount_tag=host,security_model=none,readonly=on,multidevs=remap)
}

# Writes DIRECTORY/initrd, which runs a command and powers off: make_initrd DIRECTORY COMMAND
make_initrd() {
  local first=$1/first module
  mkdir -p "$first/host" && cp "$(command -v busybox)" "$first"
  echo '#!/busybox sh' >"$first/init"
  modprobe -a -d "$guest" -S "$(ls "$guest/lib/modules")" --show-depends virtio_pci 9pnet_virtio 9p |
    awk '$1 == "insmod" && !seen[$2]++ {print $2}' | while read -r module; do
    cp "$module" "$first"
    echo "/busybox insmod /${module##*/}" >>"$first/init"
  done
  printf '%s\n' '/busybox mount -t 9p -o trans=virtio,ro,cache=loose,msize=512000 host /host' \
    "exec /busybox switch_root /host /bin/sh -c '$2; busybox poweroff -f'" >>"$first/init"
  chmod +x "$first/init"
  (cd "$first" && find . | busybox cpio -o -H newc 2>/dev/null) >"$1/initrd"
}
