# Collects the dashboard's files in the build directory. The coordinator embeds each one plain and compressed.
function(add_web_asset source name)
  add_custom_command(OUTPUT ${name}.plain ${name}.gz DEPENDS ${source}
                     COMMAND ${CMAKE_COMMAND} -E copy ${source} ${name}.plain
                     COMMAND gzip -9nc ${name}.plain > ${name}.gz VERBATIM)
  set(assets ${assets} ${CMAKE_CURRENT_BINARY_DIR}/${name}.gz PARENT_SCOPE)
endfunction()

file(GLOB names CONFIGURE_DEPENDS RELATIVE ${CMAKE_CURRENT_SOURCE_DIR} *.html *.css *.js *.svg)
foreach(name ${names})
  add_web_asset(${CMAKE_CURRENT_SOURCE_DIR}/${name} ${name})
endforeach()

# The license is embedded too, so that every copy of the binary includes it.
set(PERUN_DYGRAPHS /usr/share/javascript/dygraphs/dygraph.min.js CACHE FILEPATH "The dygraphs 2.2 library")
set(PERUN_DYGRAPHS_LICENSE /usr/share/doc/libjs-dygraphs/copyright CACHE FILEPATH "The license notice of dygraphs")
if(NOT EXISTS ${PERUN_DYGRAPHS} OR NOT EXISTS ${PERUN_DYGRAPHS_LICENSE})
  message(FATAL_ERROR "dygraphs was not found. Install libjs-dygraphs, or set PERUN_DYGRAPHS and PERUN_DYGRAPHS_LICENSE.")
endif()
add_web_asset(${PERUN_DYGRAPHS} dygraphs.js)
add_web_asset(${PERUN_DYGRAPHS_LICENSE} dygraphs-license.txt)

# examples.json maps the paths of the files of the guide rules in examples/ to their contents.
set(folder ${CMAKE_SOURCE_DIR}/examples)
file(GLOB paths CONFIGURE_DEPENDS RELATIVE ${folder} ${folder}/*/rule.vpl ${folder}/*/rule.evt ${folder}/*/*.csv)
set(examples "{}")
foreach(path README.md ${paths})
  set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${folder}/${path})
  file(READ ${folder}/${path} text)
  string(REGEX REPLACE "([\\\"])" "\\\\\\1" text "${text}")
  string(REPLACE "\n" "\\n" text "${text}")
  string(JSON examples SET "${examples}" ${path} "\"${text}\"")
endforeach()
file(CONFIGURE OUTPUT examples.json CONTENT "@examples@" @ONLY)
add_web_asset(${CMAKE_CURRENT_BINARY_DIR}/examples.json examples.json)

add_custom_target(web_assets DEPENDS ${assets})
set(PERUN_WEB_ASSETS ${assets} PARENT_SCOPE)
