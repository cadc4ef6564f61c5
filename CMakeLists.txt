cmake_minimum_required(VERSION 3.22)
project(perun VERSION 0.1.0 LANGUAGES C DESCRIPTION "Fault-tolerant complex event processing for MQTT")

# ---- how everything is compiled ------------------------------------------------------------------------------------------
set(CMAKE_C_STANDARD 11)
set(CMAKE_C_STANDARD_REQUIRED ON)
set(CMAKE_C_EXTENSIONS OFF)
set(CMAKE_EXPORT_COMPILE_COMMANDS ON)
set(CMAKE_POSITION_INDEPENDENT_CODE ON)
if(NOT CMAKE_BUILD_TYPE)
  set(CMAKE_BUILD_TYPE Release)
endif()
set(PERUN_SANITIZE "" CACHE STRING "what -fsanitize= is given: `address,undefined` or `thread`")
option(PERUN_TESTS "Build the tests" ON)

execute_process(COMMAND git rev-parse --short HEAD WORKING_DIRECTORY ${CMAKE_SOURCE_DIR} OUTPUT_VARIABLE PERUN_COMMIT
                OUTPUT_STRIP_TRAILING_WHITESPACE ERROR_QUIET)
if(NOT PERUN_COMMIT)                               # in an image build: told from outside
  set(PERUN_COMMIT $ENV{PERUN_COMMIT})
endif()
if(NOT PERUN_COMMIT)
  set(PERUN_COMMIT unknown)
endif()
if(EXISTS ${CMAKE_SOURCE_DIR}/.git/logs/HEAD)      # else a binary would name the commit of its first build for ever
  set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${CMAKE_SOURCE_DIR}/.git/logs/HEAD)
endif()

# Include paths start at the root. -iquote and never -I: our raft/ must not shadow <raft/...>.
add_compile_definitions(_GNU_SOURCE)
add_compile_options(-iquote ${CMAKE_SOURCE_DIR} -Wall -Wextra -Wpedantic -Wconversion -Wshadow -Wmissing-prototypes -Wstrict-prototypes
                    -Werror -fno-strict-aliasing)
if(CMAKE_SYSTEM_PROCESSOR STREQUAL x86_64)
  set(branch_protection -fcf-protection)
else()
  # A standby must compute the same results as its primary, so other architectures adopt the behavior of x86-64:
  # char is signed, and a * b + c is rounded twice.
  add_compile_options(-fsigned-char -ffp-contract=off)
endif()
if(CMAKE_SYSTEM_PROCESSOR STREQUAL aarch64)
  set(branch_protection -mbranch-protection=standard)
endif()
set(debug_info -g1)                     # functions and lines, for stacks and profiles; with variables, too, the compiler takes a third longer
if(CMAKE_BUILD_TYPE STREQUAL "Debug")
  set(debug_info -g)
endif()
set(CMAKE_C_FLAGS "${debug_info} ${CMAKE_C_FLAGS}")      # what the caller says comes after
set(CMAKE_C_FLAGS_RELEASE "-O2")        # asserts and invariants stay on
set(CMAKE_C_FLAGS_DEBUG "-O0")
if(PERUN_SANITIZE)
  add_compile_options(-fsanitize=${PERUN_SANITIZE} -fno-sanitize-recover=all -fno-omit-frame-pointer -Og -g1)   # a third less to compile than -O1
  if(PERUN_SANITIZE MATCHES undefined)    # an address that is wrong is found when it is used; to check each sum, too, costs a fifth of the compiler's time
    add_compile_options(-fno-sanitize=object-size,pointer-overflow)
  endif()
  add_link_options(-fsanitize=${PERUN_SANITIZE})
  if(PERUN_SANITIZE STREQUAL address,undefined AND CMAKE_C_COMPILER_ID STREQUAL GNU)      # tests start it thousands of times: so a start costs half
    add_link_options(-static-libasan -static-libubsan -no-pie)
  endif()
  if(PERUN_SANITIZE STREQUAL thread)      # it does not follow fences, and ours stand between atomics only; what it adds looks uninitialized to gcc
    add_compile_options(-Wno-tsan -Wno-maybe-uninitialized)
  endif()
elseif(CMAKE_BUILD_TYPE STREQUAL "Release")
  # Hardening of what users run.
  add_compile_options(-D_FORTIFY_SOURCE=2 -fstack-protector-strong -fstack-clash-protection ${branch_protection} -fPIE
                      -Wformat -Werror=format-security)
  add_link_options(-pie -Wl,-z,relro,-z,now,-z,noexecstack)
endif()

find_package(PkgConfig REQUIRED)
find_package(Threads REQUIRED)
pkg_check_modules(UV REQUIRED IMPORTED_TARGET libuv)
pkg_check_modules(LWS REQUIRED IMPORTED_TARGET libwebsockets)
pkg_check_modules(CJSON REQUIRED IMPORTED_TARGET libcjson)
# raft/core_rules.h works around defects of this exact version and accesses its internal state.
pkg_check_modules(RAFT REQUIRED IMPORTED_TARGET raft=0.15.0)
pkg_check_modules(YAML REQUIRED IMPORTED_TARGET yaml-0.1)
pkg_check_modules(CRYPTO REQUIRED IMPORTED_TARGET libcrypto)
pkg_check_modules(ZLIB REQUIRED IMPORTED_TARGET zlib)
pkg_check_modules(SSL REQUIRED IMPORTED_TARGET libssl)
find_library(PAHO_LIBRARY paho-mqtt3as REQUIRED)

# One static library a folder, of all *.c files in it (not below it).
function(perun_library name folder)
  file(GLOB sources CONFIGURE_DEPENDS ${CMAKE_SOURCE_DIR}/${folder}/*.c)
  if(sources)
    add_library(${name} STATIC ${sources})
    target_link_libraries(${name} PUBLIC ${ARGN})
  else()
    add_library(${name} INTERFACE)
    target_link_libraries(${name} INTERFACE ${ARGN})
  endif()
endfunction()

perun_library(common_base common/base m)
set_source_files_properties(common/base/version.c PROPERTIES COMPILE_DEFINITIONS "PERUN_VERSION=\"${PROJECT_VERSION}\";PERUN_COMMIT=\"${PERUN_COMMIT}\"")
perun_library(common_json common/json common_base PkgConfig::CJSON)
if(CMAKE_SYSTEM_PROCESSOR STREQUAL x86_64)         # called only where the processor has them; tuned so, gcc puts nothing in front of each tzcnt
  set_source_files_properties(common/json/shape_walk_avx2.c PROPERTIES COMPILE_OPTIONS "-mavx2;-mbmi;-mbmi2;-mtune=znver2;-falign-loops=1")
endif()
perun_library(common_vpl common/vpl common_base)
perun_library(common_wire common/wire common_json)
perun_library(common_net common/net common_json PkgConfig::LWS PkgConfig::UV PkgConfig::SSL PkgConfig::CRYPTO)
perun_library(raft_log raft common_base PkgConfig::RAFT PkgConfig::UV PkgConfig::SSL PkgConfig::CRYPTO)
perun_library(coordinator_control coordinator/control common_json)
perun_library(coordinator_sessions coordinator/sessions coordinator_control common_wire common_net)
perun_library(coordinator_api coordinator/api coordinator_control coordinator_sessions common_wire common_vpl common_net PkgConfig::ZLIB)

# The dashboard goes into the binary: the files of web/ as they are, and packed.
file(GLOB web_files CONFIGURE_DEPENDS RELATIVE ${CMAKE_SOURCE_DIR}/web web/*.html web/*.css web/*.js web/*.svg)
file(MAKE_DIRECTORY ${CMAKE_BINARY_DIR}/web)
foreach(name ${web_files})
  add_custom_command(OUTPUT web/${name}.gz COMMAND gzip -9nc ${CMAKE_SOURCE_DIR}/web/${name} > web/${name}.gz DEPENDS web/${name} VERBATIM)
  list(APPEND web_packed ${CMAKE_BINARY_DIR}/web/${name}.gz)
endforeach()
set_source_files_properties(coordinator/api/api_dashboard.c PROPERTIES OBJECT_DEPENDS "${web_packed}"
  COMPILE_DEFINITIONS "PERUN_WEB_SOURCE_DIR=\"${CMAKE_SOURCE_DIR}/web\";PERUN_WEB_PACKED_DIR=\"${CMAKE_BINARY_DIR}/web\"")

foreach(part coordinator worker)   # each serves the description of its API
  set(openapi ${CMAKE_SOURCE_DIR}/${part}/api/openapi.json)
  set_source_files_properties(${part}/api/api_openapi.c PROPERTIES OBJECT_DEPENDS ${openapi} COMPILE_DEFINITIONS "PERUN_OPENAPI=\"${openapi}\"")
endforeach()

perun_library(worker_engine worker/engine common_vpl common_json)
perun_library(coordinator_root coordinator coordinator_api coordinator_sessions raft_log worker_engine)
perun_library(worker_connector worker/connector common_net common_json Threads::Threads)
perun_library(worker_mqtt worker/mqtt worker_connector ${PAHO_LIBRARY})
perun_library(worker_host worker/host worker_engine worker_mqtt common_json)
perun_library(worker_agent worker/agent common_wire common_net)
perun_library(worker_api worker/api worker_host worker_engine common_net common_json)
perun_library(worker_root worker worker_api worker_host worker_agent)

file(GLOB cli_sources CONFIGURE_DEPENDS cli/*.c)
if(cli_sources)
  add_executable(perun ${cli_sources})
  target_link_libraries(perun PRIVATE coordinator_root worker_root PkgConfig::YAML)
  include(GNUInstallDirs)
  install(TARGETS perun RUNTIME DESTINATION ${CMAKE_INSTALL_BINDIR})
  install(FILES README.md LICENSE CHANGELOG.md DESTINATION ${CMAKE_INSTALL_DOCDIR})
  install(DIRECTORY docs DESTINATION ${CMAKE_INSTALL_DOCDIR} FILES_MATCHING PATTERN "*.md")      # perun doctor names runbooks
  install(FILES docker/mosquitto.conf DESTINATION ${CMAKE_INSTALL_DOCDIR}/docker)
  install(FILES docker/monitoring/rules.yml DESTINATION ${CMAKE_INSTALL_DOCDIR}/docker/monitoring)
  # The Debian package (deploy/README.md): cpack -G DEB.
  install(CODE "execute_process(COMMAND ${CMAKE_SOURCE_DIR}/deploy/manual $<TARGET_FILE:perun> OUTPUT_FILE ${CMAKE_BINARY_DIR}/perun.1 COMMAND_ERROR_IS_FATAL ANY)
    execute_process(COMMAND $<TARGET_FILE:perun> completion bash OUTPUT_FILE ${CMAKE_BINARY_DIR}/perun.completion COMMAND_ERROR_IS_FATAL ANY)")
  install(FILES ${CMAKE_BINARY_DIR}/perun.1 DESTINATION ${CMAKE_INSTALL_MANDIR}/man1)
  install(FILES ${CMAKE_BINARY_DIR}/perun.completion DESTINATION share/bash-completion/completions RENAME perun)
  install(FILES deploy/systemd/perun-coordinator.service deploy/systemd/perun-worker.service DESTINATION /lib/systemd/system)
  install(FILES deploy/systemd/coordinator.yaml deploy/systemd/worker.yaml DESTINATION /etc/perun)
  set(CPACK_GENERATOR DEB)
  set(CPACK_PACKAGING_INSTALL_PREFIX /usr)
  set(CPACK_STRIP_FILES ON)
  set(CPACK_PACKAGE_CONTACT "the perun team")
  set(CPACK_DEBIAN_FILE_NAME DEB-DEFAULT)
  set(CPACK_DEBIAN_PACKAGE_SECTION net)
  set(CPACK_DEBIAN_PACKAGE_DEPENDS "libc6, libuv1, libwebsockets17, libwebsockets-evlib-uv, libpaho-mqtt1.3, libcjson1, libyaml-0-2, libssl3, zlib1g, passwd")
  # Accept every Debian revision of the required libraft version.
  string(APPEND CPACK_DEBIAN_PACKAGE_DEPENDS ", libraft2 (>= ${RAFT_VERSION}), libraft2 (<< ${RAFT_VERSION}.1)")
  set(CPACK_DEBIAN_PACKAGE_CONTROL_EXTRA ${CMAKE_SOURCE_DIR}/deploy/debian/postinst ${CMAKE_SOURCE_DIR}/deploy/debian/prerm
      ${CMAKE_SOURCE_DIR}/deploy/debian/postrm ${CMAKE_SOURCE_DIR}/deploy/debian/conffiles)
  include(CPack)
endif()

# ---- the hot path --------------------------------------------------------------------------------------------------------
if(NOT PERUN_SANITIZE AND CMAKE_BUILD_TYPE STREQUAL "Release")
  # Aligned: its speed must not depend on what happens to be linked before it. Two words that were just written are not read as one vector:
  # a processor waits long for that.
  foreach(part common_json worker_engine worker_connector worker_mqtt worker_host)
    target_compile_options(${part} PRIVATE -O3 -fno-tree-slp-vectorize -falign-functions=64 -falign-loops=32)
  endforeach()
  # A message meets dozens of small functions of these, which are optimized together when perun is linked. Other programs take them as they were
  # compiled: it costs seconds, and the simulator replaces some.
  foreach(part common_base worker_connector worker_mqtt worker_host)
    target_compile_options(${part} PRIVATE -flto -ffat-lto-objects)
  endforeach()
  target_link_options(perun PRIVATE -flto=auto)
  add_link_options(-fno-lto)
endif()

# ---- tests: one executable a folder of tests/unit, named after what it tests ---------------------------------------------
if(PERUN_TESTS)
  enable_testing()
  add_library(unit_main STATIC tests/unit/test.c)
  target_link_libraries(unit_main PUBLIC common_base)
  function(perun_unit_test folder)
    file(GLOB sources CONFIGURE_DEPENDS ${CMAKE_SOURCE_DIR}/tests/unit/${folder}/*.c)
    if(sources)
      string(REPLACE "/" "_" name "unit/${folder}")
      add_executable(${name} ${sources})
      target_link_libraries(${name} PRIVATE unit_main ${ARGN})
      add_test(NAME ${name} COMMAND ${name})
    endif()
  endfunction()
  perun_unit_test(common/base common_base)
  perun_unit_test(common/json common_json)
  perun_unit_test(common/vpl common_vpl)
  perun_unit_test(common/wire common_wire)
  perun_unit_test(common/net common_net)
  perun_unit_test(raft raft_log)
  target_sources(unit_raft PRIVATE tests/unit/common/net/identity.c)
  perun_unit_test(coordinator/control coordinator_control)
  perun_unit_test(coordinator/sessions coordinator_sessions)
  perun_unit_test(coordinator/api coordinator_api)
  perun_unit_test(worker/engine worker_engine)
  perun_library(worker_test_rig tests/unit/worker/rig worker_host)              # brokers, and pipelines on them
  perun_unit_test(worker/connector worker_test_rig)
  perun_unit_test(worker/mqtt worker_test_rig)
  perun_unit_test(worker/host worker_test_rig)
  perun_unit_test(worker/agent worker_agent)
  perun_unit_test(worker/api worker_api)

  # What reads bytes from outside, and the engine against its oracle. The preset fuzz gives them to libFuzzer.
  function(perun_fuzz_target name inputs)
    add_executable(fuzz_${name} tests/fuzz/${name}_fuzz.c)
    target_link_libraries(fuzz_${name} PRIVATE ${ARGN})
    if(PERUN_SANITIZE MATCHES fuzzer)
      target_link_options(fuzz_${name} PRIVATE -fsanitize=fuzzer)
    else()
      target_sources(fuzz_${name} PRIVATE tests/fuzz/short_run.c)
      target_compile_definitions(fuzz_${name} PRIVATE "FUZZ_INPUTS=\"${CMAKE_SOURCE_DIR}/tests/${inputs}\"")
    endif()
  endfunction()
  perun_fuzz_target(json_value fuzz/corpus/json_value/* common_json)
  perun_fuzz_target(json_scan fuzz/corpus/json_scan/* common_json)
  perun_fuzz_target(vpl_compile "{fuzz/corpus/vpl_compile/*,lang/*.vpl}" common_vpl)
  target_sources(fuzz_vpl_compile PRIVATE tests/unit/common/vpl/dump.c)
  perun_fuzz_target(mqtt_codec fuzz/corpus/mqtt_codec/* worker_mqtt)
  perun_fuzz_target(http_head fuzz/corpus/http_head/* common_net)
  perun_fuzz_target(websocket_frame fuzz/corpus/websocket_frame/* common_net)
  perun_fuzz_target(raft_message fuzz/corpus/raft_message/* raft_log)
  perun_fuzz_target(control_snapshot fuzz/corpus/control_snapshot/* coordinator_control)
  perun_fuzz_target(wire_frame fuzz/corpus/wire_frame/* common_wire)
  perun_fuzz_target(engine_expression fuzz/corpus/engine_expression/* worker_engine)
  perun_fuzz_target(engine_input fuzz/corpus/engine_input/* worker_engine)
  perun_fuzz_target(engine_state fuzz/corpus/engine_state/* worker_engine)
  file(GLOB oracle_sources CONFIGURE_DEPENDS tests/fuzz/oracle*.c tests/fuzz/expression_*.c)
  target_sources(fuzz_engine_expression PRIVATE ${oracle_sources})

  add_executable(net_echo_server tests/api/echo_server.c)
  target_link_libraries(net_echo_server PRIVATE common_net)

  file(GLOB sim_sources CONFIGURE_DEPENDS tests/sim/*.c)
  if(sim_sources)
    add_executable(sim ${sim_sources} tests/unit/raft/fake_disk.c)
    target_link_libraries(sim PRIVATE unit_main coordinator_root worker_root)
    target_link_options(sim PRIVATE -Wl,--wrap=clock_event_ms,--wrap=data_thread_start,--wrap=data_thread_join,--wrap=http_tunnel_open,--wrap=http_tunnel_close
                        -Wl,--wrap=mailbox_open,--wrap=mailbox_post,--wrap=mailbox_close)
    target_link_options(sim PRIVATE -Wl,--wrap=clock_monotonic_ns,--wrap=clock_monotonic_ms,--wrap=clock_wall_ms,--wrap=replog_open,--wrap=disk_open,--wrap=disk_close)
    add_test(NAME sim COMMAND sim)
  endif()
endif()

# ---- benchmarks: built on demand -----------------------------------------------------------------------------------------
add_executable(bench_raft EXCLUDE_FROM_ALL bench/raft.c)
target_link_libraries(bench_raft PRIVATE raft_log)
add_executable(bench_engine EXCLUDE_FROM_ALL bench/engine_bench.c)
target_link_libraries(bench_engine PRIVATE worker_engine)
add_executable(bench_load bench/load.c)
target_link_libraries(bench_load PRIVATE worker_mqtt)
add_executable(bench_relay EXCLUDE_FROM_ALL bench/relay.c)
target_link_libraries(bench_relay PRIVATE worker_mqtt)
add_executable(bench_relay_paho EXCLUDE_FROM_ALL bench/relay_paho.c)
target_link_libraries(bench_relay_paho PRIVATE ${PAHO_LIBRARY})
