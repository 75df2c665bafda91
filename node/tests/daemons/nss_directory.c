// An NSS module that stands in for LDAP or SSSD in name_service.rs.

#include <grp.h>
#include <nss.h>
#include <pwd.h>
#include <string.h>
#include <unistd.h>

// Crashes every program but the host's getent, as a real module can crash a static binary.
static void __attribute__((constructor)) loaded(int argc, char **argv) {
    if (argc < 1 || strcmp(argv[0], "getent") != 0) __builtin_trap();
}

enum nss_status _nss_directory_getpwuid_r(uid_t uid, struct passwd *user, char *buffer, size_t size, int *error) {
    // As if the directory server were unreachable.
    if (uid == 54322) sleep(600);
    if (uid != 54321) return NSS_STATUS_NOTFOUND;
    *user = (struct passwd){"directory-user", "x", uid, 54000, "", "/", "/bin/sh"};
    return NSS_STATUS_SUCCESS;
}

enum nss_status _nss_directory_getgrnam_r(const char *name, struct group *group, char *buffer, size_t size, int *error) {
    static char *members[] = {NULL};
    if (strcmp(name, "directory-group") != 0) return NSS_STATUS_NOTFOUND;
    *group = (struct group){"directory-group", "x", 54000, members};
    return NSS_STATUS_SUCCESS;
}
