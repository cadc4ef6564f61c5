"""Static checks of the Dockerfile and the Compose files, for errors that would otherwise appear only at run time."""
import pathlib
import re
import subprocess

DOCKERFILE = "docker/Dockerfile"
# Packages of `.ci/install build` that the build stage of the image does not need.
NOT_IN_IMAGES = {"ca-certificates", "tzdata"}
# Syntax that is not portable between Docker builders, or between Compose v2 and docker-compose 1.29.
NOT_FOR_EVERY_BUILDER = [
    (r"^#\s*syntax\s*=", "an external frontend"),
    (r"^RUN --\w+", "a flag of RUN"),
    (r"^(RUN|COPY)\b.*<<", "a here-document"),
]
NOT_FOR_EVERY_COMPOSE = [
    (r"^version:", "obsolete in Compose v2"),
    (r"^name:", "unknown to 1.29: set COMPOSE_PROJECT_NAME"),
    (r"^include:", "unknown to 1.29"),
    (r"\$\{[^}]*\$\{", "1.29 takes a nested default literally"),
    (r"\bstart_interval:", "unknown to 1.29"),
    (r"\brestart: true", "unknown to 1.29 in depends_on"),
]


def tracked(root):
    return subprocess.run(["git", "ls-files"], cwd=root, capture_output=True, text=True, check=True).stdout.split("\n")


def check_dockerfile(root, find):
    lines = (root / DOCKERFILE).read_text().split("\n")
    ignore = (root / ".dockerignore").read_text().split("\n")
    for number, line in enumerate(lines, 1):
        for pattern, why in NOT_FOR_EVERY_BUILDER:
            if re.search(pattern, line):
                find(DOCKERFILE, number, f"not supported by every builder: {why}")
        match = re.match(r"COPY (?!--from)(.+) \S+$", line)
        for source in match[1].split() if match else []:
            if not (root / source).exists():
                find(DOCKERFILE, number, f"{source} does not exist")
    needed = {name.split("/")[0] for name in tracked(root) if "/" in name and name.endswith((".c", ".h", ".def"))}
    named = set(re.findall(r"add_subdirectory\((\w+)\)", (root / "CMakeLists.txt").read_text()))
    for folder in sorted((needed | named) - {"tests"} - {line[1:] for line in ignore if line.startswith("!")}):
        find(".dockerignore", 1, f"the folder {folder} has sources but is excluded from the build context")
    for document in root.glob("docs/**/*.openapi.json"):
        if not any(document.match(line[1:]) for line in ignore if line.startswith("!")):
            find(".dockerignore", 1, f"the binary embeds {document.name}, which is excluded from the build context")


def check_packages(root, find):
    """Compares the build dependencies. Test images reuse host binaries, so no test would notice a missing package."""
    wanted = set(re.search(r'^build="([^"]+)"', (root / ".ci/install").read_text(), re.M)[1].split()) - NOT_IN_IMAGES
    installed = re.search(r"AS build\nRUN quiet-apt.*\n([^&]+)", (root / DOCKERFILE).read_text())[1].split()
    for name in sorted(wanted ^ (set(installed) - {"\\"})):
        find(DOCKERFILE, 1, f"the package {name} must be listed both here and in .ci/install")


def check_compose(root, find):
    for name in tracked(root):
        if not re.search(r"(^|/)docker-compose[\w.-]*\.yml$", name):
            continue
        text = (root / name).read_text()
        services = set(re.findall(r"^  ([\w-]+):", text.split("\nservices:\n", 1)[-1].split("\nvolumes:", 1)[0], re.M))
        for number, line in enumerate(text.split("\n"), 1):
            for pattern, why in NOT_FOR_EVERY_COMPOSE:
                if re.search(pattern, line) and not line.lstrip().startswith("#"):
                    find(name, number, why)
            match = re.match(r"\s+([\w-]+): \{ condition: (\w+) \}", line)
            if match and (
                match[1] not in services
                or match[2] not in ("service_healthy", "service_started", "service_completed_successfully")
            ):
                find(name, number, f"waits for {match[1]} to be {match[2]}: no such service or condition")


def check_compilations(root, find):
    """Without buildx, Compose builds all services at once, and runs every stage up to the target of each."""
    stages = re.findall(r"^FROM \S+ AS (\w+)", (root / DOCKERFILE).read_text(), re.M)
    compiling = stages[stages.index("build") :]
    for path in root.glob("docker/docker-compose*.yml"):
        anchors, services = path.read_text().split("\nservices:\n")
        default_services = [text for text in re.split(r"^  (?=\w)", services, flags=re.M) if "profiles:" not in text]
        targets = re.findall(r"target: (\w+)", "".join(default_services))
        if "build:" in anchors or sum(target in compiling for target in targets) > 1:
            find(f"docker/{path.name}", 1, "several services would compile perun; give `build:` to only one of them")


def check(root, find):
    root = pathlib.Path(root)
    check_dockerfile(root, find)
    check_packages(root, find)
    check_compose(root, find)
    check_compilations(root, find)
