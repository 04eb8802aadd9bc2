// Checks the file system, its limits and the clocks through the C library. It expects the input
// file `data/in.txt` and a memory limit of 8 MiB.

#include <assert.h>
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

#define OK(call) assert((call) >= 0)
#define FAILS(call, error) assert((call) == -1 && errno == (error))
#define MIB (1 << 20)

static int create(const char *path) { return open(path, O_CREAT | O_RDWR, 0666); }

static void links_and_renames(void) {
    char text[16] = "";
    OK(mkdir("out", 0777));
    OK(link("/data/in.txt", "out/hard"));
    OK(symlink("../data/in.txt", "out/soft"));
    FILE *file = fopen("out/soft", "a");
    fputs(" more", file);
    fclose(file);
    OK(rename("out", "results"));
    FAILS(rename("results", "results/inner"), EINVAL);
    FAILS(rename("results", "data"), ENOTEMPTY);
    FAILS(open("data/../../outside", O_RDONLY), ENOTCAPABLE);
    OK(symlink("loop", "loop"));
    FAILS(open("loop", O_RDONLY), ELOOP);

    int fd = create("temporary");
    OK(unlink("temporary"));
    OK(pwrite(fd, "x", 1, 3));
    assert(read(fd, text, sizeof text) == 4 && memcmp(text, "\0\0\0x", 4) == 0);
    OK(close(fd));
}

static void files_and_memory_share_one_limit(void) {
    int fd = create("large");
    FAILS(ftruncate(fd, 8 * MIB), ENOSPC);
    FAILS(pwrite(fd, "x", 1, 1LL << 62), EFBIG);
    OK(ftruncate(fd, 5 * MIB));
    FAILS(link("large", "copy"), ENOSPC);
    OK(unlink("large"));
    assert(sbrk(4 * MIB) == (void *)-1);
    OK(close(fd));
    assert(sbrk(4 * MIB) != (void *)-1);
    fd = create("large");
    FAILS(ftruncate(fd, 5 * MIB), ENOSPC);
    OK(close(fd));
    OK(unlink("large"));
}

static void descriptors_and_entries_are_limited(void) {
    int last = 0, count = 0;
    for (int fd; (fd = open("data", O_RDONLY)) >= 0;) last = fd;
    assert(errno == EMFILE && last == 1023);
    while (last > 3) OK(close(last--));

    char name[16];
    OK(mkdir("many", 0777));
    DIR *directory = opendir("many");
    do sprintf(name, "%d", count); while (mkdirat(dirfd(directory), name, 0777) == 0 && ++count);
    assert(errno == ENOSPC && count == 65536 - 7);
    // The listing is in creation order, and removing entries does not disturb it.
    rewinddir(directory);
    int removed = 0;
    for (struct dirent *entry; (entry = readdir(directory));) {
        if (entry->d_name[0] == '.') continue;
        assert(atoi(entry->d_name) == removed++);
        OK(unlinkat(dirfd(directory), entry->d_name, AT_REMOVEDIR));
    }
    OK(rmdir("many"));
    FAILS(mkdirat(dirfd(directory), "orphan", 0777), ENOENT);
}

static void renaming_cannot_exceed_the_path_limit(void) {
    int depth = 1;
    OK(mkdir("a", 0777));
    for (; mkdir("b", 0777) == 0 && rename("a", "b/a") == 0; depth++) OK(rename("b", "a"));
    assert(errno == ENAMETOOLONG && depth == 512);
}

static void sleeping_advances_the_clock(void) {
    struct stat status;
    time_t before = time(NULL);
    sleep(86400);
    OK(mkdir("later", 0777));
    OK(stat("later", &status));
    assert(status.st_mtime - before >= 86400 && time(NULL) - before <= 86401);
}

int main(int argc, char **argv) {
    char line[16];
    printf("%s %s %s %lld\n", argv[argc - 1], getenv("NAME"), fgets(line, sizeof line, stdin),
           (long long)time(NULL));
    FAILS(shutdown(99, SHUT_RD), EBADF);
    links_and_renames();
    files_and_memory_share_one_limit();
    descriptors_and_entries_are_limited();
    renaming_cannot_exceed_the_path_limit();
    sleeping_advances_the_clock();
}
