// Usage: random_writer SEED FILES. Changes random files of /data/D/F, mostly through mappings without a descriptor,
// each time that /tmp/go appears, and then deletes that file.
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/xattr.h>
#include <unistd.h>

enum { MAPPINGS = 16, CHANGES = 60, FILES_PER_DIR = 100 };

static void change(int files) {
    static int *mappings[MAPPINGS];
    int **mapping = &mappings[rand() % MAPPINGS], value = rand(), kind = rand() % 10;
    char paths[2][32];
    for (int n = 0; n < 2; n++) sprintf(paths[n], "/data/%d/%d", rand() % (files / FILES_PER_DIR), rand() % FILES_PER_DIR);
    if (kind < 3) {
        int fd = open(paths[0], O_RDWR);
        if (fd < 0) return;
        if (*mapping) munmap(*mapping, sizeof value);
        *mapping = mmap(NULL, sizeof value, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
        close(fd);
    } else if (kind < 7) {
        if (*mapping) **mapping = value;
    } else if (kind == 7) {
        rename(paths[0], paths[1]);
    } else if (kind == 8) {
        unlink(paths[1]);
        link(paths[0], paths[1]);
    } else {
        setxattr(paths[0], "user.note", &value, sizeof value, 0);
    }
}

int main(int count, char **arguments) {
    if (count != 3) return 2;
    srand(atoi(arguments[1]));
    for (;; unlink("/tmp/go")) {
        while (access("/tmp/go", F_OK) != 0) usleep(100000);
        for (int n = 0; n < CHANGES; n++, usleep(50000)) change(atoi(arguments[2]));
    }
}
