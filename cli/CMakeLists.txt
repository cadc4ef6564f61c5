file(GLOB_RECURSE sources CONFIGURE_DEPENDS *.c)
add_executable(perun ${sources})
target_link_libraries(perun PRIVATE coordinator_root worker_root PkgConfig::YAML)
